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

"""minfree.py: a user takes all the space and locks that users get, and root goes on."""

# cluster_up 3
# time limit: 3 * LIMIT
# afterwards: must_trees_equal .

import errno
import fcntl
import json
import mmap
import os
import sys

from files import does, refuses
from nodes import MOUNTS, A, B, eventually, fails, nobody, put, same

DATA = bytes(8192)
IS_LINUX = sys.platform == "linux"


def reserved(mount):
    s = os.statvfs(mount)
    return (s.f_bfree - s.f_bavail) * s.f_frsize


def write_mapped():
    with open(f"{A}/sparse", "r+b") as f, mmap.mmap(f.fileno(), 0) as pages:
        pages[0] = 1
        pages.flush()


def mapping_is_refused():
    fd = os.open(f"{A}/sparse", os.O_RDWR)
    pages = mmap.mmap(fd, 0)
    pages[0] = 1
    fails(errno.ENOSPC, pages.flush)
    pages.close()
    fails(errno.EIO, os.close, fd)


def is_refused():
    fails(errno.ENOSPC, os.mkdir, f"{A}/dir")
    for name in ("root", "user"):
        fd = os.open(f"{A}/{name}", os.O_WRONLY | os.O_SYNC)
        fails(errno.ENOSPC, os.pwrite, fd, DATA, len(DATA))
        os.pwrite(fd, DATA, 0)
    if IS_LINUX:
        fails(errno.ENOSPC, os.posix_fallocate, fd, 0, 1 << 20)
        mapping_is_refused()
    os.unlink(f"{A}/root")


os.umask(0)
os.chmod(A, 0o777)
same(reserved(A), 0)
refuses(1, "not a size", 1, "minfree", "-b", "some")
does(1, "minfree", "-b", "1M")
does(2, "minfree", "-i", "10")
same(json.loads(does(3, "-j", "minfree")), {"bytes": 1 << 20, "inodes": 10})
eventually(lambda: all(reserved(mount) == (1 << 20) + 10 * 4096 for mount in MOUNTS))
nobody(lambda: put(f"{A}/user", DATA))
put(f"{A}/root", DATA, mode=0o666)
put(f"{A}/sparse", b"", mode=0o666)
os.truncate(f"{A}/sparse", len(DATA))

# The caller counts, not the owner of the file.
does(1, "minfree", "-b", "1000T")
same(os.statvfs(A).f_bavail, 0)
nobody(is_refused)
put(f"{A}/user", 4 * DATA)
write_mapped()
does(2, "put", "/put", data=DATA)
does(1, "minfree", "-b", "0", "-i", "0")
nobody(lambda: put(f"{A}/again", DATA))

if IS_LINUX:
    crowded = os.open(f"{A}/user", os.O_RDONLY)
    os.seteuid(65534)
    for n in range(1023):
        fcntl.lockf(crowded, fcntl.LOCK_SH, 1, 2 * n)
    fails(errno.ENOLCK, fcntl.flock, crowded, fcntl.LOCK_SH)
    os.seteuid(0)
    fcntl.flock(crowded, fcntl.LOCK_SH)
    fcntl.flock(os.open(f"{B}/user", os.O_RDONLY), fcntl.LOCK_SH)
