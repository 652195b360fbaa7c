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

# cluster_up 3 -g "lock lease 5"
"""With "wait yes", calls of every kind outlast an outage that is longer than the lock lease."""

import ctypes
import errno
import os
import signal
import sys

import restarts
from databases import Client, create
from files import attempt, does
from lockers import Locker, ctl, end_all, must_wait
from nodes import CLUSTER, B, check, eventually, fails, get, libc, put, same, skip

if sys.platform != "linux" or b"net=netns" not in get(f"{CLUSTER}/cluster"):
    skip("needs network namespaces")

MOUNT, SHORT, DIRTY = (f"{CLUSTER}/{name}" for name in ("patient", "short", "dirty"))


class Caller(Locker):
    """An unprivileged process with a directory of its own, since a change locks the directory."""

    def __init__(self, name, mount=MOUNT):
        os.makedirs(f"{B}/{name}")
        put(f"{B}/{name}/file", b"data")
        for path in f"{B}/{name}", f"{B}/{name}/file":
            os.chown(path, 65534, 65534)
        super().__init__(f"{mount}/{name}/file")

    def open(self, path, flags):
        os.setuid(65534)
        os.chdir(os.path.dirname(path))
        super().open(path, flags)

    def do_timer(self, number):
        signal.signal(number, lambda *_: None)
        signal.signal(signal.SIGALRM, lambda *_: None)
        signal.setitimer(signal.ITIMER_REAL, 0.2, 0.2)

    def do_libc(self, name, *args):
        """Python would hide EINTR by repeating the call."""
        args = [self.fd if arg == "fd" else arg for arg in args]
        args = [arg.encode() if isinstance(arg, str) else arg for arg in args]
        if getattr(libc, name)(*args) < 0:
            raise OSError(ctypes.get_errno(), name)

    def do_commit(self):
        self.do_libc("write", "fd", "next", 4)
        self.do_libc("fsync", "fd")

    def do_write_and_close(self):
        self.do_libc("write", "fd", "next", 4)
        self.do_libc("close", "fd")


# The call, and its result once the quorum is back.
CALLS = {
    "mkdir": (("libc", "mkdir", "new", 0o755), "ok"),
    "create": (("libc", "open", "new", os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o644), "ok"),
    "open": (("libc", "open", "file", os.O_RDWR), "ok"),
    "missing": (("libc", "access", "new", os.F_OK), "ENOENT"),
    "rename": (("libc", "rename", "file", "new"), "ok"),
    "truncate": (("libc", "ftruncate", "fd", 1), "ok"),
    "commit": (("commit",), "ok"),
    "close": (("write_and_close",), "ok"),
    "lock": (("lock", "ex"), "ok"),
    "test": (("test", "ex"), "un"),
}


def add_mounts():
    options = {MOUNT: "timeout 300", SHORT: "timeout 3", DIRTY: "timeout 300\n\tdirty yes"}
    with open(f"{CLUSTER}/n1/conf", "a") as conf:
        for point, lines in options.items():
            os.mkdir(point)
            conf.write(f'mount "{point}" {{\n\twait yes\n\t{lines}\n}}\n')
    does(1, "reload")
    for point in options:
        eventually(lambda point=point: os.path.ismount(point), point)


def with_timer(caller):
    caller.must("timer", signal.SIGTERM)
    return caller


def with_journal(name):
    client = Client(MOUNT, name)
    client.must("sql", "create table t(n, data)")
    return client.insert()


def in_transaction(client):
    client.must("sql", "begin immediate")
    return client.insert()


def with_shared_guard(name):
    create(B, name).close()
    return Client(MOUNT, name).verify()


def prepare(top):
    """Returns processes, each with a call that needs a quorum and with its result."""
    calls = [(with_timer(Caller(f"{top}/{name}")), *call) for name, call in CALLS.items()]
    holder = with_timer(Caller(f"{top}/holder"))
    holder.must("lock", "ex")
    insert = ("sql", "insert into t values(-1, '')")
    return [
        *calls,
        (holder, ("commit",), "ok"),
        (Caller(f"{top}/flock"), ("flock", "ex", True), "ok"),
        (Caller(f"{top}/dirty", DIRTY), ("commit",), "ok"),
        (in_transaction(with_journal(f"{top}.journal")), ("sql", "commit"), "ok"),
        (with_journal(f"{top}.idle"), insert, "ok"),
        (in_transaction(create(MOUNT, f"{top}.wal")), ("sql", "commit"), "ok"),
        (with_shared_guard(f"{top}.reader"), insert, "ok"),
    ]


def begin(calls):
    for process, call, _ in calls:
        process.ask(*call)


def is_blocked(process):
    return get(f"/proc/{process.pid}/wchan") == b"request_wait_answer"


def outage(name, meanwhile):
    """The other nodes keep their quorum, so the leader also lets the lease of node 1 lapse."""
    early = prepare(f"{name}.early")
    late = prepare(f"{name}.late")
    victim = with_timer(Caller(f"{name}.victim"))
    impatient = Caller(f"{name}.impatient", SHORT)
    waiter = Caller(f"{name}.contended")
    hasty = Caller(f"{name}.hasty", SHORT)
    rivals = [Locker(f"{B}/{name}.{what}/file") for what in ("contended", "hasty")]
    for rival, caller in zip(rivals, (waiter, hasty)):
        rival.must("lock", "ex")
        must_wait(caller, "lock", "ex", 0, 0, True)
    interrupted = Caller(f"{name}.interrupted")
    same(get(f"{DIRTY}/{name}.victim/file"), b"data")
    losses = restarts.logged(1, "no quorum")

    ctl("cut", 1)
    begin(early)
    victim.ask("libc", "fchmod", "fd", 0o600)
    eventually(lambda: restarts.logged(1, "no quorum") > losses)
    meanwhile()
    begin(late)
    for caller, _, _ in early[:len(CALLS)]:
        os.kill(caller.pid, signal.SIGTERM)

    # The timeout still holds, for a call and for a wait for a lock.
    impatient.must("commit", want="EIO")
    fails(errno.EIO, os.mkdir, f"{SHORT}/never")
    same(hasty.answer(), "EIO")
    same(get(f"{DIRTY}/{name}.victim/file"), b"data")
    os.statvfs(MOUNT)

    # A kill is noticed although handled signals have preceded it, and any signal ends a lock wait.
    check(victim.is_silent(), "a handled signal has ended a change")
    victim.end()
    interrupted.ask("flock_once", False)
    eventually(lambda: is_blocked(interrupted))
    os.kill(interrupted.pid, signal.SIGUSR1)
    same(interrupted.answer(), "EINTR")

    ctl("heal")
    for when, calls in ("early", early), ("late", late):
        for process, call, want in calls:
            same(process.answer(), want, name, when, call)
        for what in "commit", "close", "holder", "dirty":
            same(get(f"{B}/{name}.{when}/{what}/file"), b"next", name, when, what)
        for client, _, _ in calls[-4:]:
            client.must("sql", "delete from t where n = -1")
            client.insert().verify()
    check(waiter.is_silent(), "the wait for a lock has ended")
    rivals[0].must("close")
    same(waiter.answer(), "ok")
    Locker(f"{B}/{name}.interrupted/file").must("flock", "ex", True)
    end_all()


def no_links():
    """No lease lapses without a quorum, even if the leader stays.  So the rivals keep their locks,
    and node 1 gets a new lease before its waits are cancelled."""
    restarts.make_leader(3)
    names = [f"alone.{n}" for n in range(10)]
    waiters = [Caller(name) for name in names]
    rivals = [Locker(f"{B}/{name}/file") for name in names]
    for rival in rivals:
        rival.must("lock", "ex")
    losses = restarts.logged(1, "no quorum")
    for waiter in waiters[:5]:
        must_wait(waiter, "lock", "ex", 0, 0, True)
    ctl("cut", 1)
    ctl("cut", 2)
    for waiter in waiters[5:]:
        waiter.ask("lock", "ex", 0, 0, True)
    eventually(lambda: restarts.logged(1, "no quorum") > losses)
    ctl("heal")
    put(f"{MOUNT}/alone", b"")
    # The mount of node 2 does not wait for its quorum.
    eventually(lambda: attempt(2, "health").returncode == 0)
    for waiter, rival in zip(waiters, rivals):
        check(waiter.is_silent(), "the wait for a lock has ended")
        rival.must("close")
        same(waiter.answer(), "ok")
    end_all()


def outdated_grant():
    """The lock is granted to node 1 while that is away, and then goes to a rival."""
    waiter = Caller("outdated")
    holder, rival = (Locker(f"{B}/outdated/file") for _ in range(2))
    holder.must("lock", "ex")
    must_wait(waiter, "lock", "ex", 0, 0, True)
    ctl("cut", 1)
    holder.must("close")
    rival.must("lock", "ex", 0, 0, True)
    ctl("heal")
    same(waiter.answer(), "EIO")
    end_all()


add_mounts()
os.statvfs(MOUNT)
os.mkdir(f"{B}/db")
os.chmod(f"{B}/db", 0o777)
outage("cut", lambda: None)
outage("restart", lambda: restarts.kill(1, "raftd"))
no_links()
outdated_grant()
