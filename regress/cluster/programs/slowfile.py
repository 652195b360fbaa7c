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

"""slowfile.py: every change of one backing file hangs on all nodes.  Only its readers and heavy
writers wait, and they never get old data.  Other files, locks and the leader are unaffected.
dfsctl health reports the queue.

The timeout is long, because the calls that are meant to wait must outlast the test."""

# setup: command -v strace >/dev/null || skip "no strace"
# cluster_up 3 -o "timeout 600"
# setup: for n in $NODE_LIST; do mount_more "$n" "$CLUSTER/n$n/hasty" "timeout 3"; done
# time limit: 3 * LIMIT
# afterwards: must_trees_equal .

import contextlib
import errno
import fcntl
import os
import re
import time
from concurrent.futures import ThreadPoolExecutor

from disks import hanging
from files import attempt
from lockers import leader
from nodes import (
    CLUSTER,
    LIMIT,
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
# Seconds after which health reports a job that hangs.
REPORTED_AFTER = 30

put(f"{A}/slow", OLD * 4)
put(f"{A}/other", OLD)
everywhere("other")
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


def reports_queue(node):
    health = attempt(node, "health")
    return health.returncode in (1, 2) and re.search(rb"(?m)^\w+: node %d: .*queue" % node, health.stdout)


def use_other_file():
    for writer in MOUNTS:
        data = os.urandom(1 << 16)
        put(f"{writer}/other", data, os.O_TRUNC | os.O_SYNC)
        for reader in MOUNTS:
            check(get(f"{reader}/other") == data, writer, reader)
        fcntl.flock(other, fcntl.LOCK_EX)
        check(os.pread(other, len(data), 0) == data, writer)
        fcntl.flock(other, fcntl.LOCK_UN)


pool = ThreadPoolExecutor()
with contextlib.ExitStack() as tracers:
    for node in (1, 2, 3):
        tracers.enter_context(hanging(node, ino, CALLS))
    stalled_at = time.monotonic()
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
    for node in (1, 2, 3):
        while not reports_queue(node):
            check(time.monotonic() < stalled_at + REPORTED_AFTER + LIMIT, attempt(node, "health"))
            # This paces the loop.
            fails(errno.EIO, os.pread, direct[0], len(OLD), 0)
    use_other_file()
    same(leader(), lead)
same(stuck.result(), NEW[:4096])
same(reader.result(), NEW)
cutter.result()
writer.result()
for fd in locked:
    os.write(fd, b"x")
    os.fsync(fd)
check(get(f"{MOUNTS[2]}/slow") == NEW * 9)
eventually(lambda: not any(map(reports_queue, (1, 2, 3))))
