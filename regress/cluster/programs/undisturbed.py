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

"""undisturbed.py: a change on another node leaves the mounts and working
directories inside the tree alone.  They follow a renamed directory, and a new
owner can use the file as soon as the change has arrived.  An open directory also
follows a move during which the lookup process or raftd was stopped, and its mounts
outlast a move that is delayed or that the kernel refuses at first."""

# setup: [ "$(uname -s)" = Linux ] || skip "needs mount namespaces"
# cluster_up 3
# time limit: 200

import contextlib
import errno
import fcntl
import mmap
import os
import signal
import subprocess
import threading
from pathlib import Path

from files import does
from nodes import (
    RENAME_EXCHANGE,
    A,
    B,
    C,
    check,
    eventually,
    fails,
    libc,
    mkfile,
    nobody,
    put,
    renameat2,
    same,
    there,
)
from restarts import pids

CLONE_NEWNS = 0x20000
HAS_EVENTS = "events yes" in os.environ.get("OPTIONS", "")
A = os.path.realpath(A)
os.chmod(A, 0o755)


@contextlib.contextmanager
def stopped(pid):
    os.kill(pid, signal.SIGSTOP)
    try:
        threads = Path(f"/proc/{pid}/task")
        eventually(lambda: all(") T " in stat.read_text() for stat in threads.glob("*/stat")))
        yield
    finally:
        os.kill(pid, signal.SIGCONT)


def lookup_process():
    [parent] = pids(1, "parent")
    children = Path(f"/proc/{parent}/task/{parent}/children").read_text().split()
    [pid] = (pid for pid in children if Path(f"/proc/{pid}/comm").read_text() == "lookup\n")
    return int(pid)


def open_new_directory(name):
    os.makedirs(f"{A}/from/{name}")
    os.makedirs(f"{A}/to", exist_ok=True)
    return os.open(f"{A}/from/{name}", os.O_RDONLY)


def kernel_path(fd):
    """The path that getcwd(3) would return.  It needs no request to fused."""
    return os.readlink(f"/proc/self/fd/{fd}")


def await_failed_attempt(fd):
    """fused drops the old name when its first attempt to follow has ended."""
    eventually(lambda: kernel_path(fd).endswith(" (deleted)"), "the old name stays")


def await_move(fd, name):
    """Does not look up the new name, which would itself make the kernel follow."""
    eventually(lambda: kernel_path(fd) == f"{A}/to/{name}", "not followed", name)
    same(os.stat("..", dir_fd=fd).st_ino, os.stat(f"{A}/to").st_ino, name)
    os.close(fd)


def follows_after_stopped_lookup_process():
    """The lookup for the first move gets no answer in time, and that for the second is not sent."""
    fds = {name: open_new_directory(name) for name in ("first", "second")}
    with stopped(lookup_process()):
        for name, fd in fds.items():
            os.rename(f"{B}/from/{name}", f"{B}/to/{name}")
            # An events process makes the move instead.
            if not HAS_EVENTS:
                await_failed_attempt(fd)
    for name, fd in fds.items():
        await_move(fd, name)


@contextlib.contextmanager
def keeps_mount(name):
    """The block must move the directory, which has a mount below it."""
    fd = open_new_directory(name)
    os.mkdir(f"{A}/from/{name}/point")
    same(libc.mount(b"none", f"{A}/from/{name}/point".encode(), b"tmpfs", 0, None), 0)
    try:
        mkfile(f"{A}/from/{name}/point/mark")
        yield
        await_move(fd, name)
        same(os.listdir(f"{A}/to/{name}/point"), ["mark"], "unmounted", name)
    finally:
        for parent in ("to", "from"):
            libc.umount(f"{A}/{parent}/{name}/point".encode())


def keeps_mount_while_lookup_process_is_stopped():
    """The attempts are made in order, so the later move shows that the first attempt has ended."""
    later = open_new_directory("later")
    with keeps_mount("late"), stopped(lookup_process()):
        for name in ("late", "later"):
            os.rename(f"{B}/from/{name}", f"{B}/to/{name}")
        eventually(lambda: kernel_path(later) != f"{A}/from/later", "no attempt")
    await_move(later, "later")


def start_blocked(call, *args):
    thread = threading.Thread(target=call, args=args, daemon=True)
    thread.start()
    stat = Path(f"/proc/self/task/{thread.native_id}/stat")
    eventually(lambda: ") D " in stat.read_text(), "not blocked", call)
    return thread


@contextlib.contextmanager
def rename_mutex_held():
    """A rename waits for the lock of its file, whose writer waits for a page of a stopped fused."""
    for name in ("x", "y"):
        os.mkdir(f"{A}/{name}")
    put(f"{B}/source", b"x" * 10000)
    with open(f"{C}/source", "rb") as source, open(f"{A}/x/file", "wb", buffering=0) as file:
        page = mmap.mmap(source.fileno(), 0, prot=mmap.PROT_READ)
        with stopped(*pids(3, "fused")):
            threads = [start_blocked(file.write, page)]
            threads.append(start_blocked(os.rename, f"{A}/x/file", f"{A}/y/file"))
            yield
        for thread in threads:
            thread.join()
        page.close()


def keeps_mount_while_move_is_refused():
    """fused has answered the lookup of the new name, but the dentry is still at the old one."""
    with keeps_mount("refused"), rename_mutex_held():
        os.rename(f"{B}/from/refused", f"{B}/to/refused")
        fails(errno.ESTALE, os.stat, f"{A}/to/refused")
        # Whether these succeed depends on the time that has passed.
        for _ in range(2):
            there(f"{A}/from/refused")


def follows_after_stopped_raftd():
    """fused learns of the move, but gets no answer when it asks for the new path."""
    fd = open_new_directory("third")
    [fused], [raftd] = pids(1, "fused"), pids(1, "raftd")
    with contextlib.ExitStack() as until_failure:
        with stopped(fused):
            os.rename(f"{B}/from/third", f"{B}/to/third")
            # Once node 1 has applied a later change, its raftd has reported the move.
            os.mkdir(f"{B}/to/third/later")
            does(1, "ls", "/to/third/later")
            until_failure.enter_context(stopped(raftd))
        await_failed_attempt(fd)
    await_move(fd, "third")


# These come before LOCK is opened: a child process that closed it would wait for a stopped fused.
follows_after_stopped_lookup_process()
keeps_mount_while_lookup_process_is_stopped()
keeps_mount_while_move_is_refused()
follows_after_stopped_raftd()

put(f"{A}/lock", b"")
LOCK = os.open(f"{A}/lock", os.O_RDWR)


def arrive():
    """Taking a lock waits until the kernel has processed all earlier changes."""
    with open(f"{B}/lock", "r+b", buffering=0) as other:
        fcntl.lockf(other, fcntl.LOCK_EX)
        other.write(b"x")
    fcntl.lockf(LOCK, fcntl.LOCK_EX)
    fcntl.lockf(LOCK, fcntl.LOCK_UN)


def works_in(path, what):
    """A lock does not wait for events, and so not for a move that an events process makes."""
    arrive()
    if HAS_EVENTS:
        eventually(lambda: os.readlink("/proc/self/cwd") == path, what)
    same(os.getcwd(), path, what)


def undisturbed(site, what):
    works_in(f"{A}/{site}/cwd", what)
    check(there(f"{A}/{site}/cache/mark"), "unmounted", what)
    same(os.getcwd(), f"{A}/{site}/cwd", what)


def use(path, started, done):
    while not done.is_set():
        os.access(path, os.F_OK)
        started.set()


def move_in_use(old, new):
    started, done = threading.Event(), threading.Event()
    user = threading.Thread(target=use, args=(f"{A}/{old}/cache/mark", started, done), daemon=True)
    user.start()
    started.wait()
    os.rename(f"{B}/{old}", f"{B}/{new}")
    arrive()
    done.set()
    user.join()
    check(there(f"{A}/{new}/cache/mark"), "unmounted", old)
    check(not there(f"{A}/{old}"), "still there", old)


# A mount in the namespace of dfsd follows even while its old path is in use.
os.makedirs(f"{A}/busy 0/cache")
same(libc.mount(b"none", f"{A}/busy 0/cache".encode(), b"tmpfs", 0, None), 0)
try:
    put(f"{A}/busy 0/cache/mark", b"")
    for n in range(5):
        move_in_use(f"busy {n}", f"busy {n + 1}")
finally:
    for name in os.listdir(A):
        libc.umount(f"{A}/{name}/cache".encode())

same(libc.unshare(CLONE_NEWNS), 0)
subprocess.run(["mount", "--make-rprivate", "/"], check=True)
for name in ("top/site/cache", "top/site/cwd", "top/other", "top/empty"):
    os.makedirs(f"{A}/{name}")
put(f"{A}/top/file", b"x")
os.symlink("file", f"{A}/top/link")
same(libc.mount(b"none", f"{A}/top/site/cache".encode(), b"tmpfs", 0, None), 0)
put(f"{A}/top/site/cache/mark", b"")
os.chdir(f"{A}/top/site/cwd")

for name in ("", "top", "top/file", "top/site", "top/site/cwd", "top/site/cache"):
    for call, *args in ((os.chown, 33, 33), (os.chmod, 0o775), (os.utime,),
                        (os.setxattr, "user.x", b"y")):
        call(f"{B}/{name}", *args)
        undisturbed("top/site", (call.__name__, name))
for name in ("top/link", "top/file"):
    os.unlink(f"{B}/{name}")
    undisturbed("top/site", name)

# This node's kernel has never seen these directories.
os.makedirs(f"{B}/unseen/below")
for old, new, flags, site in (
        ("top/site", "top/renamed", 0, "top/renamed"),
        ("top/renamed", "top/empty", 0, "top/empty"),
        ("top/empty", "top/other", RENAME_EXCHANGE, "top/other"),
        ("top/empty", "top/other", RENAME_EXCHANGE, "top/empty"),
        ("top", "unseen/below/top", 0, "unseen/below/top/empty"),
        ("unseen/below/top/empty", "site", 0, "site")):
    renameat2(f"{B}/{old}", f"{B}/{new}", flags)
    undisturbed(site, (old, new))
os.rename(f"{B}/site/cwd", f"{B}/cwd")
works_in(f"{A}/cwd", "moved alone")

# The invalidation of a new name must not drop the dentry that a lookup has just made.
for n in range(30):
    os.mkdir(f"{B}/new{n}")
    os.chdir(f"{A}/new{n}")
    arrive()
    same(os.getcwd(), f"{A}/new{n}")

NOBODY = 65534
for kind, make in (("file", mkfile), ("dir", os.mkdir), ("fifo", os.mkfifo)):
    for by_path in (True, False):
        name = f"{kind}.{by_path}"
        make(f"{A}/{name}")
        fd = os.open(f"{A}/{name}", os.O_RDONLY | os.O_NONBLOCK)
        if by_path:
            os.close(fd)
        os.chown(f"{B}/{name}", NOBODY, NOBODY)
        arrive()
        nobody(lambda name=name, by_path=by_path, fd=fd: os.chmod(f"{A}/{name}" if by_path else fd, 0o700))
