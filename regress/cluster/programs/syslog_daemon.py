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

"""syslog_daemon.py SOCKET_TYPE: prints each record sent to /dev/log, after the pid of its sender."""

import socket
import struct
import sys

s = socket.socket(socket.AF_UNIX, getattr(socket, sys.argv[1]))
s.setsockopt(socket.SOL_SOCKET, socket.SO_PASSCRED, 1)
s.bind("/dev/log")
is_stream = s.type == socket.SOCK_STREAM
if is_stream:
    s.listen()
    s = s.accept()[0]
while True:
    text, control, _, _ = s.recvmsg(1 << 20, 64)
    if not text:
        break
    pid = b"" if is_stream else b"%d " % struct.unpack("3i", control[0][2])[0]
    text = text.replace(b"\0", b"\n") if is_stream else text + b"\n"
    sys.stdout.buffer.write(pid + text)
    sys.stdout.flush()
