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

"""slowapply.py: the checks of slowapply.sh, run by nodes.py."""

import errno
import fcntl
import os
import re
import subprocess
import time

from lockers import ctl, holders, leader, pids_of
from nodes import CLUSTER, MOUNTS, A, check, eventually, everywhere, fails, put, same

put(f"{A}/long", os.urandom(1 << 16))
put(f"{A}/other", b"")
everywhere("other")
lead = leader()
followers = sorted({1, 2, 3} - {lead})
near, far = [f"{CLUSTER}/n{node}/hasty" for node in followers]
other = os.open(f"{near}/other", os.O_RDWR)
locked = os.open(f"{MOUNTS[followers[0] - 1]}/long", os.O_RDONLY)
fcntl.flock(locked, fcntl.LOCK_EX)


def stall(node):
    raftd = re.search(rb"raftd (\d+)", pids_of(node))[1]
    tracer = subprocess.Popen(["strace", "-f", "-o", "/dev/null", "-p", raftd,
                               "-e", "trace=ftruncate", "-e", "inject=ftruncate:delay_enter=1000s"],
                              stderr=subprocess.PIPE)
    tracers.append(tracer)
    check(b"attached" in tracer.stderr.readline())


def change():
    """The error of a change that needs no lookup, or 0."""
    try:
        os.fchmod(other, 0o600)
        return 0
    except OSError as e:
        return e.errno


tracers = []
try:
    for node in followers:
        stall(node)
    began = time.monotonic()
    fails(errno.EIO, os.truncate, f"{far}/long", 0)
    # Three more timeouts outlast the 10 seconds after which a quorum counts as lost.
    for _ in range(3):
        same(change(), errno.EIO, "while the leader still applies entries")
    # The lease on the locks has expired by now.
    eventually(lambda: not holders(lead))
    ctl("kill", lead)
    for _ in range(2):
        same(change(), errno.EIO, "while the new leader is stalled")
    waits = 0
    while (error := change()) == errno.EIO:
        waits += 1
        check(waits < 20, "changes never fail at once")
    same(error, errno.EROFS)
    # The limit counts from the last probe before the truncation.
    check(time.monotonic() - began > 50, "changes fail at once too early")
finally:
    for tracer in tracers:
        tracer.terminate()
        tracer.wait()
eventually(lambda: change() == 0)
same(os.stat(f"{near}/long").st_size, 0)
ctl("start", lead)
ctl("wait", lead)
