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

"""joining.py: consecutive writes and copies reach each node's disk once.  A write that is held back
for that keeps its order with the requests of other mounts and of dfsctl, and needs no further call."""

# cluster_up 3
# setup: mount_more 1 "$CLUSTER/n1/second"
# time limit: 3 * LIMIT
# afterwards: must_trees_equal .

import json
import os
import random
import sys

from files import does
from lockers import Locker, end_all
from nodes import CLUSTER, A, B, C, eventually, get, put, retry, same

SECOND = f"{CLUSTER}/n1/second"
MIB = 1 << 20
DATA = random.Random(1).randbytes(8 * MIB)


def entries():
    return json.loads(does(1, "-j", "show", "log"))["applied"]


def takes_few_entries(path, fill):
    """Without joining, each write or each 64 KiB of them would be an entry."""
    before = entries()
    with open(f"{A}/{path}", "wb", 0) as file:
        fill(file)
    count = entries() - before
    same(get(f"{C}/{path}") == DATA, True, path)
    print(f"{path}: {count} entries")
    return count <= 32


def write_in_pieces(file, size):
    for at in range(0, len(DATA), size):
        file.write(DATA[at:at + size])


def copy(file):
    with open(f"{A}/4096", "rb", 0) as source:
        while os.copy_file_range(source.fileno(), file.fileno(), 1 << 30):
            pass


for size in 4096, 10240, 65536, 131072:
    retry(lambda size=size: takes_few_entries(size, lambda file: write_in_pieces(file, size)), "entries")
if sys.platform == "linux":
    retry(lambda: takes_few_entries("copy", copy), "entries of a copy")

# The rest leaves a write of 500 KiB in fused, which holds that back for 60 ms.
HELD = DATA[:500 << 10]


def hold(name):
    fd = os.open(f"{A}/{name}", os.O_WRONLY | os.O_CREAT)
    os.write(fd, HELD)
    return fd


for n in range(10):
    fd = hold(f"seen{n}")
    same(os.stat(f"{SECOND}/seen{n}").st_size, len(HELD), "stat through another mount")
    os.close(fd)

    fd = hold(f"got{n}")
    same(does(1, "get", f"/got{n}") == HELD, True, "dfsctl get")
    os.close(fd)

    fd = hold(f"kept{n}")
    does(1, "snapshot", "take", f"s{n}")
    os.close(fd)
    same(does(1, "snapshot", "diff", f"s{n}"), b"", "a snapshot")
    does(1, "snapshot", "drop", f"s{n}")

    fd = hold(f"idle{n}")
    eventually(lambda n=n: get(f"{B}/idle{n}") == HELD, "a writer that has paused")
    os.close(fd)

if sys.platform == "linux":
    put(f"{A}/lock", b"")
    first, second = Locker(f"{SECOND}/lock"), Locker(f"{B}/lock")
    for n in range(10):
        first.must("flock", "ex", True)
        fd = hold(f"locked{n}")
        first.must("flock", "un")
        second.must("flock", "ex", True)
        same(get(f"{B}/locked{n}") == HELD, True, "written under a lock of another mount")
        second.must("flock", "un")
        os.close(fd)

        put(f"{A}/ordered{n}", b"")
        later = os.open(f"{SECOND}/ordered{n}", os.O_WRONLY)
        fd = hold(f"ordered{n}")
        os.write(later, b"later")
        os.close(later)
        os.close(fd)
        same(get(f"{B}/ordered{n}") == b"later" + HELD[5:], True, "the order of two mounts' writes")
    end_all()
