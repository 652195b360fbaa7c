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

"""cachelease.py: no name or permission is used once a change to it has returned on another node:
at a distance, cut off, and during restarts."""

# setup: [ "$(uname -s)" = Linux ] || skip "needs network namespaces and io_uring"
# cluster_up 3
# time limit: 200

import contextlib
import errno
import os
import re
import signal
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import uring
from lockers import ctl, dfsctl, leader, pids_of
from nodes import MOUNTS, eventually, fails, get, nobody, put, same

other = leader()
node = other % 3 + 1
here, there = (MOUNTS[n - 1] for n in (node, other))
os.umask(0)
os.chmod(here, 0o755)


@contextlib.contextmanager
def repeating(*steps):
    """Repeats each step in a thread, and yields their counts.  No step may fail."""
    done, counts = threading.Event(), [0] * len(steps)

    def repeat(number):
        while not done.is_set():
            steps[number]()
            counts[number] += 1

    with ThreadPoolExecutor(len(steps)) as pool:
        running = [pool.submit(repeat, number) for number in range(len(steps))]
        try:
            yield counts
        finally:
            done.set()
            for thread in running:
                thread.result()


def rotated_logs():
    """A change by path reaches the new file, although the old one is open."""
    def state(path):
        return os.stat(path)[:7], os.listxattr(path)

    calls = partial(os.truncate, length=0), partial(os.chmod, mode=0o600), uring.CALLS["setxattr"]
    for number, call in enumerate(2 * calls):
        log = f"{here}/{number}/log"
        os.mkdir(f"{here}/{number}")
        put(log, b"old")
        put(f"{log}.new", b"new")
        with open(log):
            before = state(log)
            os.rename(f"{there}/{number}/log", f"{there}/{number}/log.0")
            os.rename(f"{there}/{number}/log.new", f"{there}/{number}/log")
            call(log)
        same(state(f"{log}.0"), before, number)
        os.unlink(f"{there}/{number}/log")
        uring.CALLS["mkdir"](log)


def moved_names():
    """Linux keeps the TTL of a name that it moves, also into a directory without a lease."""
    for number in range(5):
        os.makedirs(f"{here}/from{number}/name")
        os.rename(f"{here}/from{number}/name", f"{here}/0/name")
        os.rmdir(f"{there}/0/name")
        fails(errno.ENOENT, os.stat, f"{here}/0/name")


def start_refused(cwd, call, path):
    """Starts a call that must be refused to user nobody, and waits until it blocks or ends."""
    reader, writer = os.pipe()
    pid = os.fork()
    if pid == 0:
        status = 1
        try:
            os.setgroups([])
            os.setgid(65534)
            os.setuid(65534)
            os.write(writer, b".")
            fails(errno.EACCES, call, path, dir_fd=cwd)
            status = 0
        except AssertionError as e:
            print(path, e, file=sys.stderr, flush=True)
        finally:
            os._exit(status)
    os.read(reader, 1)
    eventually(lambda: Path(f"/proc/{pid}/stat").read_text().split()[2] != "R")
    return pid


def revoked_while_cut_off():
    def opener(flags):
        return lambda path, dir_fd: os.open(path, flags, dir_fd=dir_fd)

    read, write = opener(os.O_RDONLY), opener(os.O_WRONLY)
    # The name that becomes private, the call, and its path.
    cases = [("d/f", read, "d/f"), ("d/f", write, "d/f"), ("d", read, "d/f"), ("d", read, "d"),
             ("d", os.unlink, "d/f"), (".", read, "d/f"), (".", os.mkdir, "new")]
    tops = []
    for number in range(len(cases)):
        os.makedirs(f"{here}/cut{number}/d")
        put(f"{here}/cut{number}/d/f", b"public", mode=0o666)
        tops.append(os.open(f"{here}/cut{number}", os.O_RDONLY))
        nobody(partial(get, f"{here}/cut{number}/d/f"))
    ctl("cut", node)
    for number, (private, _, _) in enumerate(cases):
        os.chmod(f"{there}/cut{number}/{private}", 0o700)
        put(f"{there}/cut{number}/d/f", b"private")
    callers = [start_refused(top, *case[1:]) for top, case in zip(tops, cases, strict=True)]
    ctl("heal")
    same([os.waitpid(pid, 0)[1] for pid in callers], [0] * len(cases))


def revoked_while_written():
    """Local writes make Linux discard the replies that have the new mode."""
    for number in range(5):
        path = f"{here}/written{number}"
        fd = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_SYNC, 0o644)
        nobody(partial(get, path))
        with repeating(partial(os.pwrite, fd, b"x", 0)):
            os.chmod(f"{there}/written{number}", 0o600)
            nobody(partial(fails, errno.EACCES, get, path))
        os.close(fd)


def revoked_by_a_killed_caller():
    """The kernel never gets the reply that has the new mode."""
    paths = [f"{here}/killed{number}" for number in range(6)]
    for path in paths:
        put(path, b"x", mode=0o644)
    fds = [os.open(path, os.O_WRONLY) for path in paths]
    raftd = int(re.search(rb"raftd (\d+)", pids_of(node))[1])
    callers = []
    os.kill(raftd, signal.SIGSTOP)
    try:
        for fd in fds:
            callers.append(os.fork())
            if callers[-1] == 0:
                try:
                    os.fchmod(fd, 0o600)
                finally:
                    os._exit(1)
            eventually(lambda: Path(f"/proc/{callers[-1]}/stat").read_text().split()[2] == "S")
        for pid in callers:
            os.kill(pid, signal.SIGKILL)
        for pid in callers:
            # Its exit may wait for raftd, but its call has ended once it has no memory.
            eventually(lambda pid=pid: not Path(f"/proc/{pid}/cmdline").read_bytes())
    finally:
        os.kill(raftd, signal.SIGCONT)
    for path, fd, pid in zip(paths, fds, callers, strict=True):
        os.waitpid(pid, 0)
        os.fsync(fd)
        with repeating(partial(os.pwrite, fd, b"x", 0)):
            # The signal can arrive before fused has read the request.
            if os.stat(path.replace(here, there)).st_mode & 0o777 == 0o600:
                nobody(partial(fails, errno.EACCES, get, path))
        os.close(fd)


def capabilities_while_written():
    """A capability still overrides the new mode, but not from a foreign user namespace."""
    def succeeds(capability, *command):
        user = ["setpriv", "--reuid=65534", "--regid=65534", "--clear-groups"]
        held = [f"--inh-caps={capability}", f"--ambient-caps={capability}"]
        return subprocess.call([*user, *held, *command], stdout=subprocess.DEVNULL) == 0

    for number, (capability, command, allowed) in enumerate((
            ("+dac_read_search", ["cat"], True),
            ("+dac_read_search", ["truncate", "-s1"], False),
            ("+dac_override", ["truncate", "-s1"], True),
            ("-all", ["unshare", "-r", "cat"], False))):
        path = f"{here}/capable{number}"
        fd = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_SYNC, 0o666)
        with repeating(partial(os.pwrite, fd, b"x", 0)):
            os.chmod(f"{there}/capable{number}", 0o600)
            same(succeeds(capability, *command, path), allowed, capability, command)
        os.close(fd)


def revoked_across_a_restart():
    """The successor of fused knows which mode the kernel may have kept."""
    paths = [f"{here}/restart{number}" for number in range(6)]
    fds = [os.open(path, os.O_WRONLY | os.O_CREAT | os.O_SYNC, 0o644) for path in paths]
    subprocess.run(dfsctl(node, "restart"), check=True)
    for path, fd in zip(paths, fds, strict=True):
        with repeating(partial(os.pwrite, fd, b"x", 0)):
            os.chmod(path.replace(here, there), 0o600)
            nobody(partial(fails, errno.EACCES, get, path))
        os.close(fd)


def replaced_during_restarts():
    def replace():
        put(f"{there}/page.new", b"page")
        os.rename(f"{there}/page.new", f"{there}/page")

    replace()
    with repeating(replace, *4 * [lambda: same(get(f"{here}/page"), b"page")]) as counts:
        for _ in range(4):
            subprocess.run(dfsctl(node, "restart"), check=True)
            before = list(counts)
            eventually(lambda old=before: all(a > b + 3 for a, b in zip(counts, old, strict=True)))


def cached_beside_transactions():
    """dfsctl put and rm leave the names in other directories cached."""
    def lookups():
        metrics = subprocess.check_output(dfsctl(node, "show", "metrics"))
        return int(re.search(rb'request_seconds_count.*"lookup"} (\d+)', metrics)[1])

    def is_cached_after_changes():
        subprocess.run(dfsctl(other, "put", "/conf/x"), input=b"x", check=True)
        os.stat(f"{here}/conf/x")
        subprocess.run(dfsctl(other, "rm", "/conf/x"), check=True)
        fails(errno.ENOENT, os.stat, f"{here}/conf/x")
        before = lookups()
        for _ in range(100):
            os.stat(f"{here}/www/site/docs")
        # Without the cache there are 300.
        return lookups() - before < 30

    os.makedirs(f"{there}/www/site/docs")
    os.mkdir(f"{there}/conf")
    eventually(lambda: all(is_cached_after_changes() for _ in range(3)))


cached_beside_transactions()
revoked_while_written()
revoked_by_a_killed_caller()
revoked_across_a_restart()
capabilities_while_written()
replaced_during_restarts()
revoked_while_cut_off()
ctl("far", "20", node)
ctl("wait", node)
rotated_logs()
moved_names()
