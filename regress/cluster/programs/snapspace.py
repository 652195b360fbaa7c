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

"""snapspace.py: when space is short, scheduled snapshots are dropped after their grace time, if
that ends the shortage; never the newest, or a held one."""

# cluster_up 1 -g 'reserve 64M'
# setup: disks_up 512
# time limit: 4 * LIMIT

import errno
import json
import os
import subprocess
import time

from files import refuses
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
    """Has the schedule take one snapshot, and returns its name."""
    before = names()
    os.utime(A)
    run("snapshot", "every", "1s", "keep", 100)
    eventually(lambda: set(names()) - set(before))
    run("snapshot", "every", "1s", "keep", 0)
    return names()[-1]

def grace(time):
    run("snapshot", "every", "1s", "keep", 0, "grace", time)

def health():
    return subprocess.run(dfsctl(1, "health"), capture_output=True, text=True, check=False).stdout

def announces(first, count):
    more = f" and {count - 1} more" if count > 1 else ""
    eventually(lambda: f"snapshot {first}{more}: to be dropped after" in health())

def announces_nothing():
    eventually(lambda: "to be dropped" not in health())

def restart():
    for command in "stop", "start", "wait":
        ctl(command, 1)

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

def stays(want):
    """The list is the same after the leader has had time for two forecasts and the grace time."""
    end = time.monotonic() + 3.5
    eventually(lambda: same(names(), want) or time.sleep(0.2) or time.monotonic() > end)

# Even the first report leaves out the reserve and the three segments that the log will have.
check(space()[0] <= (512 - 4 * 64) * MB, space())
part = space()[0] // 8

# The file "shared" is in all snapshots.  Each other file is in two scheduled ones only.
allocate("shared", part)
run("snapshot", "take", "named")
idle = scheduled()
os.unlink(f"{A}/shared")
kept = {}
for name in "a", "b", "c":
    allocate(name, part)
    kept[name] = [scheduled(), scheduled()]
    os.unlink(f"{A}/{name}")
everything = names()
same(len(everything), 8)

# The oldest that end the shortage are announced, and stay for the grace time.
leave_free("live", 5)
announces(idle, 3)
restart()
announces(idle, 3)
same(names(), everything)

# A held snapshot is spared, and so are those whose drop then frees nothing.
run("snapshot", "hold", kept["a"][0])
announces(kept["a"][1], 3)
refuses(1, "is held", 1, "snapshot", "drop", kept["a"][0])
same([s["name"] for s in snapshots() if s["held"] and s["state"] == "held"], [kept["a"][0]])

# The newest of a schedule is spared, although it would end the shortage.
run("snapshot", "hold", kept["b"][0])
announces_nothing()
grace("1s")
stays(everything)

# A schedule can forbid early drops.
grace("never")
run("snapshot", "release", kept["b"][0])
stays(everything)
check("to be dropped" not in health())

grace("1s")
left = ["named", idle, kept["a"][0], *kept["c"]]
eventually(lambda: names() == left)
alarm = f"snapshot {kept['b'][1]} and 2 more: dropped: less than a tenth"
check(alarm in run("status"))
check(f"snapshot {kept['b'][1]}: dropped" in get(f"{CLUSTER}/n1/log").decode())

# The freed file is on the disk until the next checkpoint; that must not cost another snapshot.
run("snapshot", "release", kept["a"][0])
stays(left)
restart()
eventually(lambda: alarm in health())
run("reload")
eventually(lambda: "dropped" not in health())

# Nothing goes if all that may go would not end the shortage.
grace("never")
run("snapshot", "drop", kept["a"][0])
eventually(lambda: len(names()) == 4)
restart()
eventually(lambda: space()[1] > 2 * part)
allocate("small", part // 8)
scheduled()
os.unlink(f"{A}/small")
run("snapshot", "hold", kept["c"][1])
scheduled()
everything = names()
leave_free("more", 5)
grace("1s")
stays(everything)
check("to be dropped" not in health())

# Kept space is not mistaken for that of other programs, and dropping works on a full disk.
fd = os.open(f"{A}/rest", os.O_WRONLY | os.O_CREAT)
fails(errno.ENOSPC, lambda: [os.posix_fallocate(fd, n * MB, MB) for n in range(512)])
os.close(fd)
check("other programs" not in run("status"), run("status"))
grace("never")
for name in everything:
    run("snapshot", "release", name)
    run("snapshot", "drop", name)
eventually(lambda: names() == [])
eventually(lambda: space()[1] > part)
