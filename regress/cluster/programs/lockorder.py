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

"""lockorder.py: lock waiters keep their order through a restart and a crash of raftd or fused."""

# setup: [ "$(uname -s)" = Linux ] || skip "the kernel sends no lock requests"
# setup: takes_over || skip "the kernel cannot resend requests"
# cluster_up 3
# time limit: 200

import os
import signal
import subprocess

from lockers import (
    Locker,
    ctl,
    dfsctl,
    end_all,
    leader,
    must_wait,
    pids_of,
    shown,
    waiters,
)
from nodes import MOUNTS, eventually, put, same

other = leader()
node = other % 3 + 1
here, there = (f"{MOUNTS[n - 1]}/file" for n in (node, other))
put(here, b"")


def queue(*words):
    """A holder, then waiters on both nodes."""
    lockers = [Locker(path) for path in (there, here, here, here, there, here, here, there, here)]
    lockers[0].must(*words)
    for locker in lockers[1:]:
        must_wait(locker, *words)
    return lockers


def wait_resumed():
    """A lock request follows those that the mount repeats."""
    probe = Locker(here)
    probe.must("lock", "ex", 1, 1)
    probe.end()


queues = [queue("flock", "ex", True), queue("lock", "ex", 0, 1, True)]
order = waiters(other)
for name, fault in (("restart", lambda: subprocess.run(dfsctl(node, "restart"), check=True)),
                    ("raftd", lambda: ctl("kill", "-r", node)),
                    ("fused", lambda: ctl("kill", "-f", node))):
    fault()
    wait_resumed()
    same(waiters(other), order, name)

# While the node is absent, its first waiter is granted the lock and its second one is killed.
pids = dict(line.split() for line in pids_of(node).decode().splitlines())
os.kill(int(pids["parent"]), signal.SIGSTOP)
ctl("kill", "-f", node)
ctl("kill", "-r", node)
killed = [lockers.pop(2) for lockers in queues]
for lockers, victim in zip(queues, killed):
    lockers.pop(0).end()
    os.kill(victim.pid, signal.SIGKILL)
os.kill(int(pids["parent"]), signal.SIGCONT)
for lockers, victim in zip(queues, killed):
    victim.end()
    # A repeated wait can still be interrupted.
    lockers.pop(3).end()
    for locker in lockers:
        same(locker.answer(), "ok")
        locker.end()
end_all()
eventually(lambda: not shown(other))
