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

"""survive_held.py: everything that a program can hold outlasts each kind of restart."""

import os

import restarts
from files import does
from lockers import TAKES_OVER, Locker, end_all, must_wait, shown
from nodes import (
    CLUSTER,
    MOUNTS,
    A,
    check,
    eventually,
    everywhere,
    get,
    libc,
    put,
    report,
    same,
)

OLD, SIZE = b"snapshot" * 2000, 16000

def uncached(fd):
    os.posix_fadvise(fd, 0, 0, os.POSIX_FADV_DONTNEED)
    return os.pread(fd, 2 * SIZE, 0)

class Container(Locker):
    """A process that works in a bind mount, in a mount namespace of its own."""

    def attempt(self, call, *args):
        try:
            return str(call(*args) or "ok").encode()
        except (AssertionError, OSError):
            report()
            return b"failed"

    def open(self, node, _):
        self.top, self.far = f"{CLUSTER}/bound", f"{MOUNTS[node % 3]}/site"
        restarts.unshare()
        restarts.bind(f"{MOUNTS[node - 1]}/site", self.top)
        os.chdir(f"{self.top}/cwd")
        same(libc.mount(b"none", b"../tmpfs", b"tmpfs", 0, None), 0)
        put("../tmpfs/mark", b"mark")
        self.directory = os.open("..", os.O_RDONLY)
        self.snapshot = os.open(f"{CLUSTER}/n{node}/snap/first/site/page", os.O_RDONLY)
        self.files = [os.open(name, os.O_RDWR | os.O_CREAT | os.O_TRUNC) for name in ("open", "gone")]
        os.unlink("gone")
        self.change()

    def change(self):
        self.data = os.urandom(SIZE)
        for fd in self.files:
            same(os.pwrite(fd, self.data, 0), SIZE)
            os.fsync(fd)

    def do_check(self):
        same(os.getcwd(), f"{self.top}/cwd")
        same(os.listdir("."), ["open"])
        same(sorted(os.listdir(self.directory)), ["cwd", "page", "tmpfs"])
        same(get(f"{self.top}/page"), b"live")
        same(get(f"{self.top}/tmpfs/mark"), b"mark")
        check(uncached(self.snapshot) == OLD, "snapshot")
        same([uncached(fd) == self.data for fd in self.files], [True, True])
        same([os.fstat(fd).st_nlink for fd in self.files], [1, 0])
        self.change()
        check(get(f"{self.far}/cwd/open") == self.data, "the write is not on the other node")
        os.mkdir("made")
        os.rmdir(f"{self.top}/cwd/made")

def mount_table():
    return [line for line in get("/proc/self/mountinfo").decode().splitlines() if f" {CLUSTER}/" in line]

def survives(node, faults):
    near, far = MOUNTS[node - 1], MOUNTS[node % 3]
    container = Container(node)
    holder, rival = Locker(f"{near}/held"), Locker(f"{far}/held")
    holder.must("lock", "ex", 10, 10)
    holder.must("flock", "ex")
    blocker, waiter = Locker(f"{far}/awaited"), Locker(f"{near}/awaited")
    for fault in faults:
        print(f"node {node}: {fault.__name__}", flush=True)
        blocker.must("lock", "ex")
        must_wait(waiter, "lock", "ex", 0, 0, True)
        fault(node)
        same(mount_table(), mounts)
        container.must("check")

        rival.must("lock", "sh", 15, 1, want="EAGAIN")
        rival.must("flock", "sh", want="EAGAIN")
        rival.must("lock", "ex", 0, 10)
        rival.must("lock", "un")
        holder.must("write", "still")
        holder.must("fsync")

        if fault is restarts.upgrade and not TAKES_OVER:
            same(waiter.answer(), "ENOLCK")
            must_wait(waiter, "lock", "ex", 0, 0, True)
        check(waiter.is_silent(), "the wait has ended")
        blocker.must("lock", "un")
        same(waiter.answer(), "ok")
        blocker.must("lock", "ex", want="EAGAIN")
        waiter.must("lock", "un")
    holder.must("close")
    rival.must("lock", "ex")
    rival.must("flock", "ex")
    end_all()
    eventually(lambda: not shown(node))

def kill_raftd_of_leader(node):
    messages = "lost child: raftd", "raftd: restarting", " resumed"
    restarts.make_leader(node)
    before = [restarts.logged(node, text) for text in messages]
    restarts.kill_raftd(node)
    for text, count in zip(messages, before):
        eventually(lambda text=text, count=count: restarts.logged(node, text) > count, text)

def kill_raftd_of_follower(node):
    restarts.make_leader(node % 3 + 1)
    restarts.kill_raftd(node)

for name in "cwd", "tmpfs":
    os.makedirs(f"{A}/site/{name}")
for name, data in ("site/page", OLD), ("held", b""), ("awaited", b""):
    put(f"{A}/{name}", data)
does(1, "snapshot", "take", "first")
put(f"{A}/site/page", b"live", os.O_TRUNC)
everywhere("awaited")
mounts = mount_table()
survives(1, [kill_raftd_of_leader, restarts.upgrade, restarts.upgrade, kill_raftd_of_follower])
survives(2, [restarts.kill_raftd_twice, restarts.resync, restarts.upgrade])
if TAKES_OVER:
    survives(3, [restarts.kill_fused, restarts.kill_fused, restarts.upgrade, restarts.kill_both])
