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

# cluster_up 3 -g "lock lease 5" -o "timeout $((2 * LIMIT))" -o "ahead no"
"""When the fence of a node begins and ends, and what health says meanwhile.
Node 1 has the holders, and the leader, node 2, has the rivals."""

import contextlib
import json
import mmap
import os
import signal
import subprocess
import sys
import time

import restarts
from advice import fill, healthy, remedy, shell
from files import attempt, does
from lockers import Locker, ctl, dfsctl, end_all, holders, waiters
from nodes import CLUSTER, A, B, check, eventually, get, put, same, skip

if sys.platform != "linux":
    skip("needs cluster-wide locks and partitions")

# How long a node stays fenced after a suspend, so that dfsctl can end its command.
MARGIN = 1


class Mapper(Locker):
    """Keeps its file mapped."""

    def do_store(self, text):
        self.mapping = mmap.mmap(self.fd, 0)
        self.mapping[:] = text.encode()

    def do_msync(self):
        self.mapping.flush()


def with_dirty_page(name):
    put(f"{A}/{name}", b"old")
    mapper = Mapper(f"{A}/{name}")
    mapper.must("store", "new")
    return mapper


def hold(name):
    put(f"{A}/{name}", b"old")
    holder = Locker(f"{A}/{name}")
    holder.must("flock", "ex")
    return holder


def take(name):
    """Takes the lock on node 2, which waits until the lease of node 1 has run out."""
    rival = Locker(f"{B}/{name}")
    rival.must("flock", "ex", True)
    return rival


def fenced():
    problems = json.loads(attempt(3, "-j", "health").stdout)["problems"]
    return [problem for problem in problems if problem["kind"] == "fenced"]


def wait_until_healthy():
    eventually(lambda: attempt(3, "health").returncode == 0)


def error_of_chmod(path):
    try:
        os.chmod(path, 0o644)
    except OSError as e:
        return e.errno
    return None


def send(number, pids):
    for pid in pids:
        os.kill(pid, number)


def stopped_command(name):
    """Runs a command under a lock, and stops it with its dfsctl and guard.  Returns these processes."""
    put(f"{A}/{name}", b"")
    words = dfsctl(1, "lock", f"/{name}", "sh", "-c", "echo; exec cat")
    command = subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
    command.stdout.readline()
    children = set(map(int, get(f"/proc/{command.pid}/task/{command.pid}/children").split()))
    pids = {command.pid, *children}
    send(signal.SIGSTOP, pids)
    return command, pids


def continue_command(pids):
    """A dfsctl that has lost its lock can kill and reap its children before they get the signal."""
    for pid in pids:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGCONT)


def health_reports_a_fenced_node():
    """A stopped fused cannot be drained, so the node stays fenced although the holder is gone."""
    holder = hold("stopped")
    ctl("cut", 1)
    take("stopped")
    fused = restarts.pids(1, "fused")
    send(signal.SIGSTOP, fused)
    try:
        ctl("heal")
        remedy(3, "fenced", "wait; if it persists, correct the other problems of that node")
        (problem,) = fenced()
        same(problem["node"], 1)
        check("all changes" in problem["text"], problem)
    finally:
        send(signal.SIGCONT, fused)
    holder.end()
    healthy(1, 2, 3)
    end_all()


def the_remedies_end_the_fences():
    """One holder is alive.  The other was a shell, and has left its descriptor to a child."""
    volume = f"{CLUSTER}/n1/volume"
    os.mkdir(volume)
    with open(f"{CLUSTER}/n1/conf", "a") as conf:
        conf.write(f'mount "{volume}" {{\n\tfence mount\n}}\n')
    does(1, "reload")
    eventually(lambda: os.path.ismount(volume) and os.listdir(volume) is not None)
    for name in "alive", "bequeathed":
        put(f"{A}/{name}", b"")
    alive = subprocess.Popen(["flock", "-F", f"{A}/alive", "cat"], stdin=subprocess.PIPE)
    script = f"exec 9>>{volume}/bequeathed 8<&0; flock 9; cat <&8 & echo $!"
    parent = subprocess.Popen(["sh", "-c", script], stdin=subprocess.PIPE, stdout=subprocess.PIPE)
    heir = int(parent.stdout.readline())
    parent.wait()
    eventually(lambda: len(holders(2)) == 2)
    ctl("cut", 1)
    take("alive")
    take("bequeathed")
    ctl("heal")
    (pid,) = remedy(3, "fenced", "on that node, end or restart that process: kill {}")
    (find,) = remedy(3, "fenced", "on that node, end the processes that this lists: {}")
    listed = shell(1, f"kill {pid}; {find}")
    same(listed.split(), [str(heir)])
    os.kill(heir, signal.SIGTERM)
    same(alive.wait(), -signal.SIGTERM)
    healthy(1, 2, 3)
    end_all()


def other_readers_fill_no_cache_for_a_former_holder():
    holder = hold("cached")
    ctl("cut", 1)
    rival = take("cached")
    rival.must("write", "new")
    rival.leave()
    ctl("heal")
    eventually(lambda: any(f"process {holder.pid} " in it["text"] for it in fenced()))
    for _ in range(20):
        same(get(f"{A}/cached"), b"new")
        holder.must("read", want="EIO")
    end_all()
    wait_until_healthy()


def a_suspended_command_gets_time_to_end():
    command, pids = stopped_command("suspended")
    ctl("pause", 1)
    rival = take("suspended")
    resumed = time.monotonic()
    ctl("resume", 1)
    eventually(lambda: error_of_chmod(f"{A}/suspended") is None)
    check(time.monotonic() >= resumed + MARGIN, "the fence has ended before the margin")
    continue_command(pids)
    command.wait()
    rival.leave()
    wait_until_healthy()


def a_drain_waits_for_the_quorum():
    """The end of the command starts a drain, whose writeback would fail without a quorum."""
    bystander = with_dirty_page("outage")
    command, pids = stopped_command("outage.lock")
    outages = restarts.logged(1, "no quorum")
    ctl("cut", 1)
    eventually(lambda: restarts.logged(1, "no quorum") > outages)
    continue_command(pids)
    command.wait()
    eventually(lambda: not holders(2))
    ctl("heal")
    wait_until_healthy()
    bystander.must("msync")
    same(get(f"{B}/outage"), b"new")
    end_all()


def dfsctl_returns_only_after_a_slow_release():
    """The release waits for a drain, and so for the stopped fused."""
    words = dfsctl(1, "lock", "/slow", "sh", "-c", "echo; exec cat")
    put(f"{A}/slow", b"")
    command = subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
    command.stdout.readline()
    fused = restarts.pids(1, "fused")
    send(signal.SIGSTOP, fused)
    try:
        command.stdin.close()
        # That takes longer than dfsctl waits for a raftd that is not there.
        check(b"fused does not answer" in attempt(3, "health").stdout)
        same(command.poll(), None)
    finally:
        send(signal.SIGCONT, fused)
    same(command.wait(), 0)
    does(1, "lock", "-w", "0", "/slow", "true")


def a_node_that_gets_no_log_loses_its_locks():
    """It still reaches the leader, but cannot use the answers."""
    holder = hold("unreachable")
    rule = ["INPUT", "-w", "-p", "tcp", "--dport", 7400, "-j", "DROP"]
    ctl("exec", 1, "iptables", "-A", *rule)
    take("unreachable")
    ctl("exec", 1, "iptables", "-D", *rule)
    eventually(lambda: any(f"process {holder.pid} " in it["text"] for it in fenced()))
    end_all()
    wait_until_healthy()


def a_new_lock_lease_fences_the_node_only_for_a_rival():
    hold("unwanted")
    bystander = with_dirty_page("kept")
    restarts.edit_conf(1, "lock lease 5", "lock lease 6")
    restarts.restart(1)
    eventually(lambda: attempt(1, "lock", "-w", "0", "/unwanted", "true").returncode == 0)
    bystander.must("msync")
    same(get(f"{B}/kept"), b"new")
    end_all()

    hold("wanted")
    helper = with_dirty_page("refused")
    rival = Locker(f"{B}/wanted")
    rival.ask("flock", "ex", True)
    eventually(lambda: waiters(2, rival.pid))
    restarts.edit_conf(1, "lock lease 6", "lock lease 5")
    restarts.restart(1)
    same(rival.answer(), "ok")
    rival.leave()
    eventually(lambda: attempt(1, "lock", "-w", "0", "/wanted", "true").returncode == 0)
    helper.must("msync", want="EIO")
    same(get(f"{B}/refused"), b"old")
    end_all()


def new_mounts_are_not_fenced():
    hold("crashed")
    ctl("kill", 1)
    end_all()
    restarts.edit_conf(1, "lock lease 5", "lock lease 6")
    ctl("start", 1)
    eventually(lambda: os.path.exists(f"{A}/crashed"))
    hold("crashed").must("write", "new")
    end_all()


fill(1)
restarts.make_leader(2)
for test in (
    health_reports_a_fenced_node,
    the_remedies_end_the_fences,
    other_readers_fill_no_cache_for_a_former_holder,
    a_suspended_command_gets_time_to_end,
    a_drain_waits_for_the_quorum,
    dfsctl_returns_only_after_a_slow_release,
    a_node_that_gets_no_log_loses_its_locks,
    a_new_lock_lease_fences_the_node_only_for_a_rival,
    new_mounts_are_not_fenced,
):
    test()
