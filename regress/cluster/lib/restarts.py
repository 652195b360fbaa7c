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

"""restarts.py: restarts and kills the processes of a node, for programs that nodes.py runs."""

import contextlib
import ctypes
import mmap
import os
import shutil
import signal
import subprocess
import time

from files import attempt, does
from lockers import TOP
from nodes import CLUSTER, check, eventually, get, libc, report, retry, same

CLONE_NEWNS, CLONE_NEWNET = 0x20000, 0x40000000
PROGRAMS = {"parent": "dfsd", "raftd": "raftd", "fused": "fused"}


def ctl(*words):
    script = f"{TOP}/regress/cluster/ctl"
    return subprocess.check_output(["sh", script, "-d", CLUSTER, *map(str, words)], text=True)


def pids(node, *names):
    """The process IDs of the node's parent, raftd and fused, or of the named ones."""
    lines = (line.split() for line in ctl("pids", node).splitlines())
    return {int(pid) for name, pid in lines if name in (names or PROGRAMS)}


def logged(node, text):
    return get(f"{CLUSTER}/n{node}/log").count(text.encode())


def edit_conf(node, old, new):
    with open(f"{CLUSTER}/n{node}/conf", "r+") as conf:
        text = conf.read()
        check(old in text, old, text)
        conf.seek(0)
        conf.write(text.replace(old, new, 1))
        conf.truncate()


def make_leader(node):
    def leads():
        attempt(node, "transfer", str(node))
        status = attempt(node, "status").stdout.decode()
        return ["*", str(node)] in (line.split()[:2] for line in status.splitlines())
    retry(leads, f"transfer {node}")


def kill(node, *names):
    """Kills the named children, and waits until their successors exist."""
    old = pids(node, *names)
    check(old, "not running", node, names)
    for pid in old:
        os.kill(pid, signal.SIGKILL)
    eventually(lambda: len(pids(node, *names) - old) == len(old), "not replaced", node, names)


def kill_raftd(node):
    others = pids(node, "parent", "fused")
    kill(node, "raftd")
    ctl("wait", node)
    same(pids(node, "parent", "fused"), others)


def kill_raftd_twice(node):
    """The second raftd dies while it starts."""
    kill(node, "raftd")
    kill_raftd(node)


def kill_fused(node, *also):
    before = logged(node, ": taken over") + len(pids(node, "fused"))
    kill(node, "fused", *also)
    eventually(lambda: logged(node, ": taken over") >= before, "not taken over", node)
    ctl("wait", node)


def kill_both(node):
    kill_fused(node, "raftd")


@contextlib.contextmanager
def raftd_down(node):
    """Kills raftd, and keeps the parent from starting another until the block ends."""
    (parent,) = pids(node, "parent")
    os.kill(parent, signal.SIGSTOP)
    try:
        ctl("kill", "-r", node)
        yield
    finally:
        os.kill(parent, signal.SIGCONT)


def restart(node):
    parent, children = pids(node, "parent"), pids(node, "raftd", "fused")
    orphaned = logged(node, "parent process is gone")
    same(does(node, "restart"), b"ok\n")
    same(pids(node, "parent"), parent)
    eventually(lambda: not pids(node) & children, "old children remain", node)
    same(logged(node, "parent process is gone"), orphaned)
    same(len(pids(node, "raftd", "fused")), len(children))
    ctl("wait", node)


def upgrade(node):
    """Installs new copies of the programs and restarts.  Needs private_programs of lib.sh."""
    for program in PROGRAMS.values():
        path = f"{CLUSTER}/bin/{program}"
        os.rename(shutil.copy(path, f"{path}.new"), path)
    restart(node)
    for name, program in PROGRAMS.items():
        for pid in pids(node, name):
            is_new = os.path.samefile(f"/proc/{pid}/exe", f"{CLUSTER}/bin/{program}")
            check(is_new, "the old program runs", node, name)


def resync(node):
    """The next raftd finds the marker of an interrupted resync, and restarts when that is done."""
    before = logged(node, "resync: complete")
    too_early = logged(node, "resync: no peer has a copy")
    with raftd_down(node), open(f"{CLUSTER}/n{node}/db/resync", "w") as marker:
        marker.write("begun\n")
    eventually(lambda: logged(node, "resync: complete") > before, "no resync", node)
    same(logged(node, "resync: no peer has a copy"), too_early, "did not wait for a peer", node)
    ctl("wait", node)


def unshare(flags=0):
    """Moves this process to a mount namespace that later mounts outside do not reach."""
    same(libc.unshare(CLONE_NEWNS | flags), 0)
    subprocess.run(["mount", "--make-rprivate", "/"], check=True)


def bind(source, target):
    os.makedirs(target, exist_ok=True)
    subprocess.run(["mount", "--bind", source, target], check=True)


class Worker:
    """A process that runs a generator, which yields after each step.  An exception fails it."""

    class State(ctypes.Structure):
        _fields_ = (("steps", ctypes.c_long), ("pause", ctypes.c_double),
                    ("stops", ctypes.c_bool), ("failed", ctypes.c_bool))

    def __init__(self, generator, *args):
        self.name = (generator.__name__, *args)
        self.state = self.State.from_buffer(mmap.mmap(-1, ctypes.sizeof(self.State)))
        parent = os.getpid()
        self.pid = os.fork()
        if self.pid == 0:
            try:
                self.run(generator(*args), parent)
                os._exit(0)
            finally:
                report()
                self.state.failed = True
                os._exit(1)

    def run(self, steps, parent):
        last = time.monotonic()
        for _ in steps:
            now = time.monotonic()
            self.state.pause, last = max(self.state.pause, now - last), now
            self.state.steps += 1
            if self.state.stops or os.getppid() != parent:
                return

    def goes_on(self, steps=10):
        want = self.state.steps + steps
        eventually(lambda: self.state.steps >= want or self.state.failed, *self.name)
        check(not self.state.failed, *self.name)

    def take_pause(self):
        """The longest step since the last call, in seconds."""
        pause, self.state.pause = self.state.pause, 0
        return pause

    def finish(self):
        """Stops the process, and returns the number of its steps."""
        self.state.stops = True
        same(os.waitpid(self.pid, 0)[1], 0, *self.name)
        return self.state.steps


def all_go_on(workers):
    for worker in workers:
        worker.goes_on()
