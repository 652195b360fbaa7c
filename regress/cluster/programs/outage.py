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

"""outage.py: while raftd is away, wanted locks end with their lease and fused holds a limited
amount of data.  Afterwards no change is executed that has timed out or has lost its lock."""

# setup: [ "$(uname -s)" = Linux ] || skip "needs cluster-wide locks"
# cluster_up 3 -g "lock lease 5" -o "timeout $((2 * LIMIT))" -o "ahead no"
# setup: mount_more 3 "$CLUSTER/n3/short" "timeout 3"
# time limit: 5 * LIMIT

import contextlib
import ctypes
import mmap
import os
import re
import signal
import subprocess
from concurrent.futures import ThreadPoolExecutor

import restarts
from lockers import Locker, ctl, dfsctl, end_all, must_wait, shown
from nodes import CLUSTER, A, B, check, eventually, get, libc, put, same

SHORT, MB = f"{CLUSTER}/n3/short", 1 << 20
SYNC_FILE_RANGE_WRITE = 2

class Caller(Locker):
    def do_truncate(self):
        os.ftruncate(self.fd, 1)

    def do_allocate(self):
        os.posix_fallocate(self.fd, 0, 100)

    def do_large(self):
        os.pwrite(self.fd, bytes(MB), 0)

    def do_dirty(self):
        self.mapping = mmap.mmap(self.fd, 4)
        self.mapping[:] = b"late"

    def do_store(self, text):
        self.mapping[:] = text.encode()

    def do_writeback(self):
        """Starts the writeback of the mapping, as the kernel may at any time."""
        whole_file = ctypes.c_int64(0), ctypes.c_int64(0)
        same(libc.sync_file_range(self.fd, *whole_file, SYNC_FILE_RANGE_WRITE), 0)

    def do_msync(self):
        self.mapping.flush()

    def do_prepare(self, top, count):
        flags = os.O_WRONLY | os.O_CREAT | os.O_DIRECT
        self.files = [os.open(f"{top}/flood{n}", flags) for n in range(count)]
        for fd in self.files:
            os.write(fd, b"x")
        os.fsync(self.files[-1])

    def do_flood(self):
        """Writes to all files at once, and returns the different results."""
        data = mmap.mmap(-1, MB)
        with ThreadPoolExecutor(len(self.files)) as pool:
            results = pool.map(lambda fd: self.attempt(os.pwrite, fd, data, 0), self.files)
            return b" ".join(set(results)).decode()

def writer(path, flags=0):
    """After its first write, the kernel sends changes without asking for attributes."""
    caller = Caller(path, os.O_RDWR | os.O_CREAT | flags)
    caller.must("write", "data")
    caller.must("fsync")
    return caller

def take_lock(name):
    rival = Locker(f"{B}/{name}")
    rival.must("lock", "ex", 0, 0, True)
    rival.must("write", "next")
    rival.must("close")

def readers(pids):
    """The threads of these fused processes that read from raftd."""
    tasks = [f"/proc/{pid}/task/{task}" for pid in pids for task in os.listdir(f"/proc/{pid}/task")]
    return {task for task in tasks if get(f"{task}/comm") == b"raftd\n"}

def memory(pids, field):
    found = (re.search(rf"{field}:\s*(\d+)", get(f"/proc/{pid}/status").decode()) for pid in pids)
    return max(int(match[1]) for match in found) << 10

@contextlib.contextmanager
def unread_channels(node):
    """fused has new channels that no raftd reads yet, as between two crashes of raftd."""
    fused = restarts.pids(node, "fused")
    old = readers(fused)
    for pid in fused:
        os.kill(pid, signal.SIGSTOP)
    restarts.kill(node, "raftd")
    ctl("pause", node)
    for pid in fused:
        os.kill(pid, signal.SIGCONT)
    eventually(lambda: len(readers(fused) - old) == len(old))
    yield
    ctl("resume", node)
    ctl("wait", node)

def nothing_is_repeated_under_a_lost_lock():
    holders = {name: writer(f"{A}/{name}") for name in ("truncate", "allocate", "msync")}
    for holder in holders.values():
        holder.must("lock", "ex")
    holders["msync"].must("dirty")
    ctl("cut", 1)
    for name, holder in holders.items():
        holder.ask(name)
    for name in holders:
        take_lock(name)
    with restarts.raftd_down(1):
        ctl("heal")
    ctl("wait", 1)
    results = {name: (holder.answer(), get(f"{B}/{name}")) for name, holder in holders.items()}
    same(results, dict.fromkeys(holders, ("EIO", b"next")))

    # A new lock makes mappings of the file writable again.
    successor = Locker(f"{A}/msync")
    eventually(lambda: successor.do("lock", "ex") == "ok")
    successor.must("map", "last")
    same(get(f"{B}/msync"), b"last")
    end_all()

def only_wanted_locks_end_with_the_lease():
    holder, mapper, blocker = writer(f"{A}/held"), writer(f"{A}/mapped"), writer(f"{B}/awaited")
    waiter = Locker(f"{A}/awaited")
    for locker in holder, mapper, blocker:
        locker.must("lock", "ex")
    mapper.must("dirty")
    must_wait(waiter, "lock", "ex", 0, 0, True)
    holder.must("read", 4, want="=data")
    with restarts.raftd_down(1):
        same(waiter.answer(), "EIO")
        holder.ask("write", "kept")
        eventually(lambda: len(shown(2)) == 3)
        check(holder.is_silent(), "a write under a lock is acknowledged without a lease")
    same(holder.answer(), "ok")
    ctl("wait", 1)
    holder.must("fsync")
    mapper.must("msync")
    same(get(f"{B}/mapped"), b"late")
    mapper.must("store", "lost")
    with restarts.raftd_down(1):
        take_lock("mapped")
    ctl("wait", 1)
    mapper.must("msync", want="EIO")
    same((get(f"{B}/held"), get(f"{B}/mapped")), (b"kept", b"next"))
    Locker(f"{B}/held").must("lock", "sh", want="EAGAIN")
    holder.must("close")
    blocker.must("close")
    eventually(lambda: not shown(2))
    end_all()

def a_holder_learns_that_its_mapping_was_not_written(is_early):
    """The end of the lease starts the writeback.  An early one times out before that end."""
    mapper = writer(f"{SHORT}/reverted.{is_early}")
    mapper.must("lock", "ex")
    mapper.must("dirty")
    with restarts.raftd_down(3):
        # The kernel may have written the page back before the outage.
        mapper.must("store", "lost")
        if is_early:
            mapper.must("writeback")
        eventually(lambda: mapper.do("read", 4) == "EIO")
    ctl("wait", 3)
    mapper.must("read", 4, want="EIO")
    end_all()


def nothing_is_executed_after_its_timeout():
    callers = {name: writer(f"{SHORT}/late.{name}", os.O_DIRECT) for name in ("truncate", "allocate", "large")}
    with unread_channels(3):
        for name, caller in callers.items():
            caller.ask(name)
        same({caller.answer() for caller in callers.values()}, {"EIO"})
    for name, caller in callers.items():
        # An unlock waits for the file's timed-out changes.
        eventually(lambda caller=caller: caller.do("flock", "ex") == caller.do("flock", "un") == "ok")
        same(get(f"{B}/late.{name}")[:10], b"data", name)
    end_all()

def held_writes_are_limited():
    caller, fused = Caller("/dev/null"), restarts.pids(3, "fused")
    caller.must("prepare", SHORT, 300)
    with restarts.raftd_down(3):
        eventually(lambda: not readers(fused))
        caller.must("flood", want="EIO")
    check(memory(fused, "VmHWM") < 200 * MB, memory(fused, "VmHWM"))
    ctl("wait", 3)
    end_all()

def writes_beyond_the_limit_wait():
    caller, fused = Caller("/dev/null"), restarts.pids(1, "fused")
    caller.must("prepare", A, 140)
    with restarts.raftd_down(1):
        caller.ask("flood")
        eventually(lambda: memory(fused, "VmRSS") > 64 * MB)
    same(caller.answer(), str(MB))
    caller.leave()
    same({len(get(f"{B}/flood{n}")) for n in range(140)}, {MB})

class Stranger(Locker):
    def do_first_call(self, path):
        os.setuid(65534)
        return get(path).decode()


def the_first_call_of_any_user_works():
    put(f"{B}/public", b"page")
    os.chmod(f"{B}/public", 0o644)
    ctl("stop", 1)
    ctl("pause", 2, 3)
    ctl("start", 1)
    eventually(lambda: f" {A} ".encode() in get("/proc/mounts"))
    stranger = Stranger("/dev/null")
    stranger.ask("first_call", f"{A}/public")
    eventually(lambda: b"getattr" in subprocess.check_output(dfsctl(1, "show", "requests")))
    ctl("resume", 2, 3)
    same(stranger.answer(), "page")
    end_all()


restarts.make_leader(2)
nothing_is_repeated_under_a_lost_lock()
only_wanted_locks_end_with_the_lease()
a_holder_learns_that_its_mapping_was_not_written(is_early=False)
a_holder_learns_that_its_mapping_was_not_written(is_early=True)
nothing_is_executed_after_its_timeout()
held_writes_are_limited()
writes_beyond_the_limit_wait()
the_first_call_of_any_user_works()
