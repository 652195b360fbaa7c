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

"""uring.py: calls by path and writes through io_uring, which the kernel makes in threads of its own."""

import ctypes
import mmap
import os
import select
import struct

from nodes import AT_FDCWD, libc

SETUP, ENTER = 425, 426
OPENAT, RENAMEAT, UNLINKAT, MKDIRAT, SYMLINKAT, LINKAT, SETXATTR = 18, 35, 36, 37, 38, 39, 42
WRITE = 23
AT_REMOVEDIR = 0x200
IOSQE_ASYNC = 16
SQES_OFFSET = 1 << 28
# In struct io_uring_params: the offsets of the submission tail and of the completions.
OFFSETS = struct.Struct("=44xI52xI")
SQE = struct.Struct("=BB2xiQQiI16xQ")


def syscall(*args):
    result = libc.syscall(*map(ctypes.c_long, args))
    if result < 0:
        raise OSError(ctypes.get_errno(), "io_uring")
    return result


def submit(opcode, *strings, length=0, flags=0):
    """Runs one request by path.  The strings go into addr, addr2 and addr3."""
    buffers = [ctypes.create_string_buffer(os.fsencode(string)) for string in strings]
    first, second, third = [*map(ctypes.addressof, buffers), 0, 0][:3]
    result = run(opcode, AT_FDCWD, second, first, length, flags, third)
    return result if opcode == OPENAT else None


def run(opcode, *fields):
    """Runs one request and returns its result.  The fields are fd, off, addr, len, flags and addr3."""
    params = ctypes.create_string_buffer(120)
    ring = syscall(SETUP, 1, ctypes.addressof(params))
    tail, completions = OFFSETS.unpack_from(params)
    with mmap.mmap(ring, 4096) as queues, mmap.mmap(ring, 64, offset=SQES_OFFSET) as entry:
        SQE.pack_into(entry, 0, opcode, IOSQE_ASYNC, *fields)
        struct.pack_into("I", queues, tail, 1)
        syscall(ENTER, ring, 1, 0, 0, 0, 0)
        select.select([ring], [], [])
        (result,) = struct.unpack_from("i", queues, completions + 8)
    os.close(ring)
    if result < 0:
        raise OSError(-result, os.strerror(-result))
    return result


def pwrite(fd, data, offset):
    buffer = ctypes.create_string_buffer(data)
    return run(WRITE, fd, offset, ctypes.addressof(buffer), len(data), 0, 0)


def open_path(path, flags):
    return submit(OPENAT, path, length=0o777, flags=flags)


# The calls of paths.py that io_uring has, apart from open.
CALLS = {
    "setxattr": lambda p: submit(SETXATTR, "user.new", "1", p, length=1),
    "link": lambda p: submit(LINKAT, p, p + "2", length=AT_FDCWD),
    "rename": lambda p: submit(RENAMEAT, p, p + "2", length=AT_FDCWD),
    "unlink": lambda p: submit(UNLINKAT, p),
    "rmdir": lambda p: submit(UNLINKAT, p, flags=AT_REMOVEDIR),
    "mkdir": lambda p: submit(MKDIRAT, p, length=0o777),
    "symlink": lambda p: submit(SYMLINKAT, "new", p),
    "mkdir below": lambda p: submit(MKDIRAT, p + "/x", length=0o777),
}
