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

"""snapspace.py: the checks of snapspace.sh, run by nodes.py."""

import errno
import json
import os
import subprocess
import time

from lockers import ctl, dfsctl
from nodes import CLUSTER, A, check, eventually, fails, get, same

MB = 1 << 20

def run(*words):
    return subprocess.check_output(dfsctl(1, *map(str, words)), text=True)

def snapshots():
    time.sleep(0.03)
    return json.loads(run("-j", "show", "snapshots"))["snapshots"]

def names():
    return [s["name"] for s in snapshots()]

def scheduled():
    """Has a schedule take one snapshot, and returns its name."""
    period = f"{len(taken) + 1}w"
    run("snapshot", "every", period, "keep", 1)
    eventually(lambda: any(name.startswith(period) for name in names()))
    run("snapshot", "every", period, "keep", 0)
    taken.append(names()[-1])
    return taken[-1]

def space():
    """The capacity, and the free part of it."""
    status = json.loads(run("-j", "status"))
    return status["bytes"], status["bytes_free"]

def allocate(name, size):
    fd = os.open(f"{A}/{name}", os.O_WRONLY | os.O_CREAT)
    os.posix_fallocate(fd, 0, size)
    os.close(fd)

def leave_free(name, percent):
    capacity, free = space()
    allocate(name, free - capacity * percent // 100)

def settle():
    """Returns when the leader has considered the present state, which precedes any schedule."""
    run("snapshot", "drop", scheduled())
    eventually(lambda: taken[-1] not in names())

taken = []
# Even the first report leaves out the reserve and the three segments that the log will have.
check(space()[0] <= (512 - 4 * 64) * MB, space())
part = space()[0] // 8

# The file "shared" is in all snapshots.  Each other file is in two scheduled ones only.
allocate("shared", part)
run("snapshot", "take", "named")
idle = scheduled()
os.unlink(f"{A}/shared")
kept = {}
for name in "a", "b":
    allocate(name, part)
    kept[name] = [scheduled(), scheduled()]
    os.unlink(f"{A}/{name}")
everything = names()
same(len(everything), 6)

# The oldest go, until a tenth is free.
leave_free("live", 5)
eventually(lambda: names() == ["named", *kept["b"]])
alarm = f"snapshot {kept['a'][1]}: dropped: less than a tenth"
check(alarm in run("status") and alarm in get(f"{CLUSTER}/n1/log").decode())
# The freed file is on the disk until the next checkpoint; that must not cost another snapshot.
shrunk = time.monotonic() + 1.5
eventually(lambda: time.sleep(0.1) or time.monotonic() > shrunk)
settle()
same(names(), ["named", *kept["b"]])
run("reload")
check("dropped" not in run("status"))

# Snapshots stay if a named one would keep their space anyway.
for name in kept["b"]:
    run("snapshot", "drop", name)
ctl("stop", 1)
ctl("start", 1)
ctl("wait", 1)
eventually(lambda: space()[1] > 2 * part)
run("snapshot", "take", "later")
useless = scheduled()
os.unlink(f"{A}/live")
leave_free("more", 5)
settle()
same(names(), ["named", "later", useless])
check(snapshots()[-1]["kept_bytes"] > part)

# Kept space is not mistaken for that of other programs, and dropping works on a full disk.
fd = os.open(f"{A}/rest", os.O_WRONLY | os.O_CREAT)
fails(errno.ENOSPC, lambda: [os.posix_fallocate(fd, n * MB, MB) for n in range(512)])
os.close(fd)
check("other programs" not in run("status"), run("status"))
run("snapshot", "drop", "later")
eventually(lambda: names() == ["named"])
eventually(lambda: space()[1] > part)
run("snapshot", "drop", "named")
eventually(lambda: names() == [])
