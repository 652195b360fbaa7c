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

"""signals.py: a signal ends a wait for a lock, and any call that is stalled, also in threaded
programs and without a quorum.  Handled signals disturb no call that makes progress.

The lock lease and the timeout are long, because a call that no signal ends must outlast LIMIT."""

# setup: [ "$(uname -s)" = Linux ] || skip "the kernel sends no INTERRUPT"
# cluster_up 3 -g "lock lease 120" -o "timeout 120"
# time limit: 200

import ctypes
import errno
import fcntl
import json
import os
import signal
import subprocess
import sys
import threading

from lockers import Locker, ctl, dfsctl, leader, shown, waiters
from nodes import CLUSTER, MOUNTS, check, eventually, everywhere, get, libc, put, same


def start(call, *args):
    """A process with a second thread and handlers; it exits with the errno of the C call."""
    pid = os.fork()
    if pid == 0:
        for number in signal.SIGINT, signal.SIGUSR1:
            signal.signal(number, lambda *_: None)
        threading.Thread(target=threading.Event().wait, daemon=True).start()
        os._exit(ctypes.get_errno() if call(*args) < 0 else 0)
    return pid

def blocked(call, *args):
    pid = start(call, *args)
    eventually(lambda: get(f"/proc/{pid}/wchan") == b"request_wait_answer", call)
    return pid

def result(pid):
    eventually(lambda: os.waitid(os.P_PID, pid, os.WEXITED | os.WNOHANG | os.WNOWAIT), pid)
    return os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])

def flock(path):
    return libc.flock(os.open(path, os.O_RDWR), fcntl.LOCK_EX)

def lockf(path):
    return libc.lockf(os.open(path, os.O_RDWR), os.F_LOCK, ctypes.c_long(0))

def lock_waiter(call):
    pid = start(call, f"{near}/lock")
    eventually(lambda: waiters(lead, pid))
    return pid

def under_a_timer():
    signal.signal(signal.SIGALRM, lambda *_: None)
    signal.setitimer(signal.ITIMER_REAL, 0.0005, 0.0005)
    for i in range(50):
        path = f"{near}/timer{i}".encode()
        if libc.mkdir(path, 0o755) or libc.access(path, os.F_OK):
            return -1
        fd = libc.open(path + b"/f", os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_APPEND, 0o644)
        if fd < 0 or libc.flock(fd, fcntl.LOCK_EX) or libc.write(fd, b"x", 1) != 1:
            return -1
        if libc.fsync(fd) or libc.close(fd):
            return -1
    return 0

lead = leader()
node = lead % 3 + 1
far, near = MOUNTS[lead - 1], MOUNTS[node - 1]
names = ["lock", "read", "chmod", "append", "sync"]
for name in names:
    put(f"{far}/{name}", b"x")
    everywhere(name)
holder = Locker(f"{far}/lock")
holder.must("flock", "ex")
holder.must("lock", "ex")

for call in flock, lockf:
    for number, want in (signal.SIGUSR1, errno.EINTR), (signal.SIGTERM, -signal.SIGTERM):
        pid = lock_waiter(call)
        os.kill(pid, number)
        same(result(pid), want, call, number)
        eventually(lambda: not waiters(lead))

same(result(start(under_a_timer)), 0, "calls under a timer")
same({get(f"{far}/timer{i}/f") for i in range(50)}, {b"x"})

if b"net=netns" not in get(f"{CLUSTER}/cluster"):
    sys.exit(0)

def opened(name, flags, call):
    """A process that opens the file now, and makes the call once the node is cut off."""
    def run():
        fd = os.open(f"{near}/{name}", flags)
        os.write(ready_w, b".")
        os.read(go_r, 1)
        return call(fd)
    pid = start(run)
    os.read(ready_r, 1)
    return pid

def append(fd):
    return libc.write(fd, b"y", 1)

def write_and_sync(fd):
    os.write(fd, b"y")
    return libc.fsync(fd)

(ready_r, ready_w), (go_r, go_w) = os.pipe(), os.pipe()
KILL, INT = signal.SIGKILL, signal.SIGINT
stalled = [
    (lock_waiter(flock), signal.SIGUSR1, errno.EINTR),
    (lock_waiter(lockf), KILL, -KILL),
    # The outcome of a mutation is unknown, so programs must not repeat it.
    (opened("chmod", os.O_RDONLY, lambda fd: libc.fchmod(fd, 0o600)), INT, errno.EIO),
    (opened("append", os.O_WRONLY | os.O_APPEND, append), KILL, -KILL),
    (opened("sync", os.O_WRONLY, write_and_sync), KILL, -KILL),
]
ctl("cut", node)
os.write(go_w, b"...")
for pid, _, _ in stalled:
    eventually(lambda pid=pid: get(f"/proc/{pid}/wchan") == b"request_wait_answer", pid)

def until_stalled(call, *args):
    """Repeats the call, since a read lease may serve the first ones."""
    while True:
        got = call(*args)
        if got < 0 and ctypes.get_errno() != errno.ENOENT:
            return got
        if got > 0:
            os.close(got)

stalled += [
    (blocked(until_stalled, libc.open, f"{near}/read".encode(), os.O_RDONLY), INT, errno.EINTR),
    (blocked(until_stalled, libc.access, f"{near}/absent".encode(), 0), INT, errno.EINTR),
    (blocked(until_stalled, libc.access, f"{near}/missing".encode(), 0), KILL, -KILL),
]
for pid, number, want in stalled:
    def has_ended(pid=pid, number=number):
        os.kill(pid, number)
        return os.waitid(os.P_PID, pid, os.WEXITED | os.WNOHANG | os.WNOWAIT)
    eventually(has_ended, pid, number, want)
    same(result(pid), want, number)

# The abandoned requests are applied at most once, and leave no lock and no open file behind.
holder.leave()
ctl("heal")
ctl("wait", node)
def is_idle():
    done = subprocess.run(dfsctl(node, "-j", "show", "mounts"), capture_output=True, check=True)
    return json.loads(done.stdout)["mounts"][0]["open"] == 0
eventually(is_idle)
eventually(lambda: not shown(lead))
check(get(f"{far}/append") in (b"x", b"xy"))
eventually(lambda: os.stat(f"{near}/chmod").st_mode == os.stat(f"{far}/chmod").st_mode)
same(get(f"{near}/append"), get(f"{far}/append"))
