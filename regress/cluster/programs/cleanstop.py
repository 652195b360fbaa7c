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

"""cleanstop.py: after a clean stop that directly follows a commit, the log continues in the same
segment.  An additional one would reduce the capacity of a small disk.  A kill during the
stop loses nothing."""

# cluster_up 1 -o "ahead no"
# time limit: 4 * LIMIT

import contextlib
import os
import signal

import restarts
from lockers import ctl
from nodes import CLUSTER, A, check, eventually, same, there


def is_used(segment):
    """Whether the segment exists, and has a record after its header."""
    try:
        with open(f"{CLUSTER}/n1/db/wal/{segment:06}", "rb") as file:
            return any(file.read(8192)[4096:])
    except FileNotFoundError:
        return False

for n in range(3):
    (parent,) = restarts.pids(1, "parent")
    os.mkdir(f"{A}/{n}")
    os.kill(parent, signal.SIGTERM)
    for command in "stop", "start", "wait":
        ctl(command, 1)
    check(there(f"{A}/{n}"))
    same((is_used(1), is_used(2)), (True, False), "the log has left its segment")

# After its final checkpoint, raftd waits up to 100 ms for the log's last durability marker.
for n in range(3):
    (parent,), (raftd,) = restarts.pids(1, "parent"), restarts.pids(1, "raftd")
    checkpoints = restarts.logged(1, "checkpoint Some")
    os.mkdir(f"{A}/killed{n}")
    os.kill(parent, signal.SIGTERM)
    eventually(lambda checkpoints=checkpoints: restarts.logged(1, "checkpoint Some") > checkpoints)
    with contextlib.suppress(ProcessLookupError):
        os.kill(raftd, signal.SIGKILL)
    for command in "stop", "start", "wait":
        ctl(command, 1)
    check(there(f"{A}/killed{n}"))
print(restarts.logged(1, "signal 9"), "of 3 kills came before raftd had exited")
