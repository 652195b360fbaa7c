# Copyright (c) 2026 The dfsd authors
#
# Permission to use, copy, modify, and distribute this software for any
# purpose with or without fee is hereby granted, provided that the above
# copyright notice and this permission notice appear in all copies.
#
# THE SOFTWARE IS PROVIDED "AS IS" AND THE AUTHOR DISCLAIMS ALL WARRANTIES
# WITH REGARD TO THIS SOFTWARE INCLUDING ALL IMPLIED WARRANTIES OF
# MERCHANTABILITY AND FITNESS. IN NO EVENT SHALL THE AUTHOR BE LIABLE FOR
# ANY SPECIAL, DIRECT, INDIRECT, OR CONSEQUENTIAL DAMAGES OR ANY DAMAGES
# WHATSOEVER RESULTING FROM LOSS OF USE, DATA OR PROFITS, WHETHER IN AN
# ACTION OF CONTRACT, NEGLIGENCE OR OTHER TORTIOUS ACTION, ARISING OUT OF
# OR IN CONNECTION WITH THE USE OR PERFORMANCE OF THIS SOFTWARE.

"""nfs4.py: a minimal NFSv4.0 client (RFC 7530) for 127.0.0.1.  Unlike a kernel's client, it never
looks a name up again, so it shows whether a handle is still valid."""

import errno
import socket
import struct

CREATE, GETFH, LOOKUP, PUTFH, PUTROOTFH, READ, WRITE = 6, 10, 15, 22, 24, 25, 38
NFS4ERR_STALE, NF4DIR, FILE_SYNC4, FATTR4_MODE = 70, 2, 2, 33
ANONYMOUS_STATEID = bytes(16)
USER = 1000


def words(*values: int) -> bytes:
    return struct.pack(f">{len(values)}I", *values)


def opaque(data: bytes) -> bytes:
    return words(len(data)) + data + bytes(-len(data) % 4)


class Client:
    def __init__(self) -> None:
        self.stream = socket.create_connection(("127.0.0.1", 2049)).makefile("rwb")
        self.reply = b""

    def take(self, count: int) -> bytes:
        data, self.reply = self.reply[:count], self.reply[count + -count % 4:]
        return data

    def word(self) -> int:
        return int.from_bytes(self.take(4), "big")

    def compound(self, handle: bytes | None, *operations: bytes) -> None:
        """Leaves the results of `operations` in `reply`.  No handle means the root."""
        first = words(PUTFH) + opaque(handle) if handle else words(PUTROOTFH)
        credentials = words(1) + opaque(words(0, 0, USER, USER, 0)) + words(0, 0)
        call = words(1, 0, 2, 100003, 4, 1) + credentials + words(0, 0, 1 + len(operations))
        call += first + b"".join(operations)
        self.stream.write(words(1 << 31 | len(call)) + call)
        self.stream.flush()
        self.reply = self.stream.read(int.from_bytes(self.stream.read(4), "big") & ~(1 << 31))
        header = self.take(24)
        if header != words(1, 1, 0, 0, 0, 0):
            raise OSError(errno.EPROTO, f"RPC reply {header.hex()}")
        if status := self.word():
            raise OSError(errno.ESTALE if status == NFS4ERR_STALE else errno.EIO, f"status {status}")
        # The tag, the number of results, and the first result.
        self.take(16)

    def lookup(self, handle: bytes | None, *names: str) -> bytes:
        lookups = [words(LOOKUP) + opaque(name.encode()) for name in names]
        self.compound(handle, *lookups, words(GETFH))
        self.take(8 * len(names) + 8)
        return self.take(self.word())

    def mkdir(self, handle: bytes, name: str) -> bytes:
        mode = words(2, 0, 1 << FATTR4_MODE - 32) + opaque(words(0o755))
        self.compound(handle, words(CREATE, NF4DIR) + opaque(name.encode()) + mode)
        return self.lookup(handle, name)

    def read(self, handle: bytes) -> bytes:
        self.compound(handle, words(READ) + ANONYMOUS_STATEID + words(0, 0, 4096))
        self.take(12)
        return self.take(self.word())

    def write(self, handle: bytes, data: bytes) -> None:
        self.compound(handle, words(WRITE) + ANONYMOUS_STATEID + words(0, 0, FILE_SYNC4) + opaque(data))
