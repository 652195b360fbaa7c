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

"""surviveload_once.py: each operation takes effect exactly once across restarts."""

import itertools
import os

import restarts
from nodes import MOUNTS, A, check, everywhere, get, put, same
from restarts import Worker

CYCLES = int(os.environ.get("CYCLES", "1"))


def append(path, tag):
    fd = os.open(path, os.O_WRONLY | os.O_APPEND)
    for n in itertools.count():
        line = f"{tag} {n}\n".encode()
        same(os.write(fd, line), len(line))
        yield

def make_directories(top):
    for n in itertools.count():
        os.mkdir(f"{top}/{n}")
        yield

def cycle_names(top):
    """Each of these calls fails if it is executed twice, or makes a later one fail."""
    while True:
        os.mkdir(f"{top}/d")
        put(f"{top}/d/a", b"data", os.O_EXCL)
        os.setxattr(f"{top}/d/a", "user.a", b"1", os.XATTR_CREATE)
        os.rename(f"{top}/d/a", f"{top}/b")
        os.link(f"{top}/b", f"{top}/d/c")
        os.removexattr(f"{top}/b", "user.a")
        os.unlink(f"{top}/b")
        same(get(f"{top}/d/c"), b"data")
        os.unlink(f"{top}/d/c")
        os.rmdir(f"{top}/d")
        yield

def overwrite(path):
    """A write that is repeated late, or out of order, leaves old data."""
    fd = os.open(path, os.O_RDWR | os.O_CREAT)
    for n in itertools.count():
        for version in range(4):
            data = b"%09d%d" % (n, version) * 1000
            same(os.pwrite(fd, data, 0), len(data))
        os.fsync(fd)
        os.posix_fadvise(fd, 0, 0, os.POSIX_FADV_DONTNEED)
        check(os.pread(fd, len(data) + 1, 0) == data, n)
        yield

put(f"{A}/log", b"")
everywhere("log")
appenders, makers, others = {}, {}, []
for node, mount in enumerate(MOUNTS, 1):
    for name in "made", "cycle":
        os.mkdir(f"{mount}/{name}{node}")
    for tag in f"{node}a", f"{node}b":
        appenders[tag] = Worker(append, f"{mount}/log", tag)
    makers[node] = Worker(make_directories, f"{mount}/made{node}")
    others.append(Worker(overwrite, f"{mount}/file{node}"))
    for cycle in range(CYCLES):
        os.mkdir(f"{mount}/cycle{node}/{cycle}")
        others.append(Worker(cycle_names, f"{mount}/cycle{node}/{cycle}"))
workers = [*appenders.values(), *makers.values(), *others]

restarts.all_go_on(workers)
for _ in range(int(os.environ["ROUNDS"])):
    for fault in restarts.kill_raftd, restarts.restart, restarts.kill_raftd_twice:
        for node in 1, 2, 3:
            fault(node)
            restarts.all_go_on(workers)
steps = {worker: worker.finish() for worker in workers}

for mount in MOUNTS:
    found = {tag: [] for tag in appenders}
    for tag, n in map(str.split, get(f"{mount}/log").decode().splitlines()):
        found[tag].append(int(n))
    for tag, worker in appenders.items():
        check(found[tag] == list(range(steps[worker])), mount, tag, len(found[tag]), steps[worker])
    for node, worker in makers.items():
        same(len(os.listdir(f"{mount}/made{node}")), steps[worker], mount)
        for cycle in range(CYCLES):
            same(os.listdir(f"{mount}/cycle{node}/{cycle}"), [], mount)
print(sum(steps.values()), "steps without an error")
