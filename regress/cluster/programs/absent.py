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

"""absent.py: a node that is stalled, paused, stopped or killed keeps its open files, and does not
keep the space of the files that the others replace."""

# setup: [ "$(uname -s)" = Linux ] || skip "needs fsfreeze"
# cluster_up 3
# setup: loops_up || skip "no loop devices"
# time limit: 3 * LIMIT
# afterwards: must_trees_equal .

import os
import subprocess

from files import does, used
from lockers import ctl
from nodes import CLUSTER, A, C, check, eventually, everywhere, get, put, same, write
from restarts import logged, make_leader, restart

DATA = os.urandom(20_000)


def inodes():
    return used(1)[1]


def save():
    put(f"{A}/new", DATA)
    os.rename(f"{A}/new", f"{A}/document")


def saves_take_no_space():
    """Once node 3 counts as absent, and nothing else is being freed."""
    def is_freed():
        before = inodes()
        put(f"{A}/probe", b"")
        os.unlink(f"{A}/probe")
        return any(inodes() <= before for _ in range(40))
    eventually(is_freed)
    save()
    before = inodes()
    for _ in range(20):
        save()
    eventually(lambda: inodes() <= before)


def held(flags=os.O_RDWR):
    """A file that is open on node 3, which is not the leader."""
    eventually(lambda: inodes() == 2)
    make_leader(1)
    put(f"{A}/held", DATA)
    everywhere("held")
    return os.open(f"{C}/held", flags)


def goes_on(fd):
    ctl("wait", 3)
    same(get(f"{C}/document"), DATA)
    same(os.pread(fd, len(DATA), 0), DATA)
    write(fd, DATA)
    os.fsync(fd)
    os.close(fd)


# A stalled node keeps only what it has open.
save()
fd = held()
subprocess.check_call(["fsfreeze", "-f", f"{CLUSTER}/n3/db"])
try:
    for _ in range(20):
        save()
    os.unlink(f"{A}/held")
    eventually(lambda: inodes() == 3)
    saves_take_no_space()
finally:
    subprocess.check_call(["fsfreeze", "-u", f"{CLUSTER}/n3/db"])
goes_on(fd)

# A stalled node loses its quorum, and names the disk as the cause.
STALLED = "no quorum: committed entries are not applied: check the disk"
# Each child closes this descriptor, and would wait for the change if it could write.
fd, before = held(os.O_RDONLY), logged(3, STALLED)
subprocess.check_call(["fsfreeze", "-f", f"{CLUSTER}/n3/db"])
try:
    # By descriptor: a lookup might wait too, and the change would then be refused at once.
    toucher = subprocess.Popen(["touch", "-"], stdout=fd)
    eventually(lambda: logged(3, STALLED) > before)
    requests = does(3, "-j", "show", "requests")
finally:
    subprocess.check_call(["fsfreeze", "-u", f"{CLUSTER}/n3/db"])
toucher.wait()
check(b'"waits_for":"disk"' in requests and b'"quorum"' not in requests, requests)
os.close(fd)
ctl("wait", 3)
fd = os.open(f"{C}/held", os.O_RDWR)
os.unlink(f"{A}/held")
goes_on(fd)

# A silent node keeps its open file, and after its return also one from its absence.
fd = held()
ctl("pause", 3)
try:
    saves_take_no_space()
    os.unlink(f"{A}/held")
finally:
    ctl("resume", 3)
ctl("wait", 3)
later = os.open(f"{C}/document", os.O_RDWR)
save()
goes_on(fd)
eventually(lambda: inodes() == 3)
goes_on(later)

# Open files outlast a restart.
fd = held()
os.unlink(f"{A}/held")
restart(3)
goes_on(fd)

# A stopped node keeps nothing.
os.close(held())
ctl("stop", 3)
os.unlink(f"{A}/held")
save()
eventually(lambda: inodes() == 2)
ctl("start", 3)
ctl("wait", 3)

ctl("kill", 3)
saves_take_no_space()
ctl("start", 3)
ctl("wait", 3)
eventually(lambda: inodes() == 2)
