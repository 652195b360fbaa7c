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

"""snapfaults_steps.py write|check MOUNT SNAPSHOT_MOUNT SNAPSHOTS_TO_KEEP DFSCTL...

Step N takes snapshot N, changes the files, and drops an old snapshot.  It can be repeated."""

import os
import random
import subprocess
import sys

what, live, snap, keep, *dfsctl = sys.argv[1:]
MIB = 1 << 20
pool = random.Random(0).randbytes(3 * MIB)
taken = sorted(int(name) for name in os.listdir(snap))


def changes(n):
    """Offset and bytes, or the new size and None."""
    draw = random.Random(n)
    if n == 0:
        yield 0, pool
    if n % 3 == 2:
        yield draw.randrange(2 * MIB, 3 * MIB), None
    for _ in range(2):
        yield draw.randrange(3 * MIB), draw.randbytes(draw.choice((10, 9000)))


def read(path):
    with open(path, "rb") as file:
        return file.read()


def snapshot(*words):
    subprocess.run([*dfsctl, "snapshot", *map(str, words)], check=True, stdout=subprocess.DEVNULL)


if what == "write":
    fd = os.open(f"{live}/changed", os.O_WRONLY | os.O_CREAT)
    n = max(taken, default=0)
    while True:
        for at, data in changes(n):
            os.ftruncate(fd, at) if data is None else os.pwrite(fd, data, at)
        os.fsync(fd)
        with open(f"{live}/new", "wb", buffering=0) as new:
            new.write(pool[n:n + 5000])
            os.fsync(new.fileno())
        os.rename(f"{live}/new", f"{live}/replaced")
        n += 1
        snapshot("take", n)
        print(n, flush=True)
        taken.append(n)
        while len(taken) > int(keep):
            snapshot("drop", taken.pop(0))
        if len(taken) == 200 or os.path.exists(os.environ["CLUSTER"] + "/w.stop"):
            sys.exit(0)
noted = int(read(os.environ["CLUSTER"] + "/taken").split()[-1])
assert noted in taken, f"snapshot {noted} is lost"
model = bytearray()
for n in range(taken[-1]):
    for at, data in changes(n):
        model += bytes(max(0, at - len(model)))
        model[at:None if data is None else at + len(data)] = data or b""
    if n + 1 in taken:
        assert read(f"{snap}/{n + 1}/changed") == model, f"{n + 1}/changed"
        assert read(f"{snap}/{n + 1}/replaced") == pool[n:n + 5000], f"{n + 1}/replaced"
