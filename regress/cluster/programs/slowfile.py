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

"""slowfile.py: the checks of slowfile.sh, run by nodes.py."""

import errno
import fcntl
import os
import re
import subprocess
from concurrent.futures import ThreadPoolExecutor

from lockers import leader, pids_of
from nodes import (
    CLUSTER,
    MOUNTS,
    A,
    check,
    eventually,
    everywhere,
    fails,
    get,
    put,
    same,
)

OLD, NEW = b"o" * 8192, b"n" * 8192
CALLS = "pwrite64,ftruncate,fallocate"

put(f"{A}/slow", OLD * 4)
put(f"{A}/other", OLD)
everywhere("other")
# Open these before any read: after the atime update, an open may get direct I/O.
buffered, other = (os.open(f"{MOUNTS[2]}/{name}", os.O_RDONLY) for name in ("slow", "other"))
os.posix_fadvise(buffered, 0, 0, os.POSIX_FADV_RANDOM)
for mount in MOUNTS:
    same(get(f"{mount}/slow"), OLD * 4)
lead = leader()
ino = os.stat(f"{A}/slow").st_ino
locked = [os.open(f"{mount}/locked{n}", os.O_RDWR | os.O_CREAT) for n, mount in enumerate(MOUNTS)]
for fd in locked:
    fcntl.flock(fd, fcntl.LOCK_EX)
# These mounts have the descriptor of the backing file, and the checksums of the old data.
direct = [os.open(f"{CLUSTER}/n{node}/hasty/slow", os.O_RDWR | os.O_DIRECT) for node in (1, 2, 3)]
for fd in direct:
    same(os.pread(fd, len(OLD), 0), OLD)


def stall(node):
    raftd = re.search(rb"raftd (\d+)", pids_of(node))[1]
    tracer = subprocess.Popen(["strace", "-f", "-o", "/dev/null", "-p", raftd, "-e", f"trace={CALLS}",
                               "-P", os.path.realpath(f"{CLUSTER}/n{node}/db/data/{ino % 256:02x}/{ino:x}"),
                               "-e", f"inject={CALLS}:delay_enter=1000s"], stderr=subprocess.PIPE)
    tracers.append(tracer)
    check(b"attached" in tracer.stderr.readline())


def use_other_file():
    for writer in MOUNTS:
        data = os.urandom(1 << 16)
        put(f"{writer}/other", data, os.O_TRUNC | os.O_SYNC)
        for reader in MOUNTS:
            check(get(f"{reader}/other") == data, writer, reader)
        fcntl.flock(other, fcntl.LOCK_EX)
        check(os.pread(other, len(data), 0) == data, writer)
        fcntl.flock(other, fcntl.LOCK_UN)


tracers, pool = [], ThreadPoolExecutor()
try:
    for node in (1, 2, 3):
        stall(node)
    os.pwrite(direct[0], b"i" * len(NEW), 0)
    os.fsync(direct[0])
    use_other_file()
    # This reader keeps a page locked while another node changes it again.
    stuck = pool.submit(os.pread, buffered, 4096, 4096)
    for fd in direct:
        fails(errno.EIO, os.pread, fd, len(OLD), 0)
    os.pwrite(direct[0], NEW, 0)
    os.fsync(direct[0])
    use_other_file()
    check(not stuck.done(), "the buffered reader has not waited")
    # The truncation of a large hole makes the queue long.
    os.truncate(f"{A}/slow", 1 << 30)
    cutter = pool.submit(os.truncate, f"{A}/slow", len(NEW))
    eventually(lambda: os.stat(f"{MOUNTS[2]}/slow").st_size == len(NEW))
    reader = pool.submit(lambda: get(f"{MOUNTS[1]}/slow")[:len(NEW)])
    writer = pool.submit(put, f"{MOUNTS[2]}/slow", NEW * 8, os.O_APPEND)
    # With this fourth timeout, the stall has outlasted the lease of the locks.
    fails(errno.EIO, os.pread, direct[0], len(OLD), 0)
    use_other_file()
    check(not reader.done(), "the reader has not waited")
    check(not cutter.done(), "the truncation has not waited")
    check(not writer.done(), "the writer has not waited")
    same(leader(), lead)
finally:
    for tracer in tracers:
        tracer.terminate()
        tracer.wait()
same(stuck.result(), NEW[:4096])
same(reader.result(), NEW)
cutter.result()
writer.result()
for fd in locked:
    os.write(fd, b"x")
    os.fsync(fd)
check(get(f"{MOUNTS[2]}/slow") == NEW * 9)
