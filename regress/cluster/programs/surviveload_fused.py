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

"""surviveload_fused.py: fused is killed under load, and every loss is reported."""

import collections
import errno
import itertools
import os

import restarts
from nodes import CLUSTER, A, B, get, put, same, write
from restarts import Worker


def contents(n):
    return b"%07d\n" % n * 4000

def write_file(n, name, syncs):
    fd = os.open(f"{A}/{name}.{n}", os.O_WRONLY | os.O_CREAT | os.O_EXCL)
    try:
        for at_byte in range(0, len(contents(n)), 4000):
            write(fd, contents(n)[at_byte:at_byte + 4000])
        if syncs:
            os.fsync(fd)
    finally:
        os.close(fd)

def append(n, name):
    put(f"{A}/{name}", b"%d\n" % n, os.O_APPEND)

def noting(step, name, *args):
    """Notes each step that has succeeded.  The others must have failed with EIO."""
    with open(f"{CLUSTER}/{name}.ok", "w", buffering=1) as notes:
        for n in itertools.count():
            try:
                step(n, name, *args)
            except OSError as e:
                same(e.errno, errno.EIO, name, n)
                continue
            print(n, file=notes)
            yield

def noted(name):
    return [int(n) for n in get(f"{CLUSTER}/{name}.ok").split()]

workers = [Worker(noting, write_file, "closed", False), Worker(noting, write_file, "synced", True),
           Worker(noting, append, "appended")]
restarts.all_go_on(workers)
for _ in range(int(os.environ["ROUNDS"])):
    for fault in restarts.kill_fused, restarts.kill_both:
        fault(1)
        restarts.all_go_on(workers)
for worker in workers:
    worker.finish()

for mount in A, B:
    for name in "closed", "synced":
        same([n for n in noted(name) if get(f"{mount}/{name}.{n}") != contents(n)], [], mount, name)
    found = collections.Counter(map(int, get(f"{mount}/appended").split()))
    same([n for n in noted("appended") if n not in found], [], "lost")
    same([n for n, count in found.items() if count > 1], [], "appended twice")
