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

"""moved.py: a directory that another node has moved to another parent is usable by its
new path as soon as that rename has returned.  Meanwhile other programs on this node keep
the locks that Linux needs for the move, and none of their calls fails."""

# setup: [ "$(uname -s)" = Linux ] || skip "tests the dentry cache of Linux"
# cluster_up 3

import contextlib
import itertools
import os
import threading
from concurrent.futures import ThreadPoolExecutor

from lockers import ctl, leader
from nodes import (
    MOUNTS,
    RENAME_EXCHANGE,
    eventually,
    get,
    libc,
    mkfile,
    put,
    renameat2,
    same,
)

WORKERS = 4
other = leader()
node = other % 3 + 1
here, there = (os.path.realpath(MOUNTS[n - 1]) for n in (node, other))
numbers = itertools.count()


def in_new_thread(call, *args, **kwargs):
    """To fused, a new thread is like a new process."""
    with ThreadPoolExecutor(1) as pool:
        return pool.submit(call, *args, **kwargs).result()


def renames(first, second):
    """A load that renames a file back and forth.  Each call is a new thread's, by descriptors."""
    def load(worker):
        name = f"file{next(numbers)}"
        paths = [f"{here}/{path}".format(worker) for path in (first, second)]
        for path in paths:
            os.makedirs(path, exist_ok=True)
        mkfile(f"{paths[0]}/{name}")
        fds = [os.open(path, os.O_RDONLY) for path in paths]
        while True:
            in_new_thread(os.rename, name, name, src_dir_fd=fds[0], dst_dir_fd=fds[1])
            fds.reverse()
            yield
    return load


def creates(worker):
    """A load that keeps the old parent locked."""
    while True:
        mkfile(f"{here}/old/file{worker}")
        os.unlink(f"{here}/old/file{worker}")
        os.close(os.open(f"{here}/old/file{worker}", os.O_CREAT | os.O_WRONLY))
        os.unlink(f"{here}/old/file{worker}")
        yield


@contextlib.contextmanager
def running(load):
    done, steps = threading.Event(), [0] * WORKERS

    def work(worker):
        for _ in load(worker):
            steps[worker] += 1
            if done.is_set():
                return

    with ThreadPoolExecutor(WORKERS) as pool:
        workers = [pool.submit(work, n) for n in range(WORKERS if load else 0)]
        try:
            eventually(lambda: all(steps[n] or it.done() for n, it in enumerate(workers)))
            yield
        finally:
            done.set()
        for worker in workers:
            worker.result()


@contextlib.contextmanager
def in_use(parent="old"):
    """Makes a directory whose dentry this node's kernel cannot evict.  Yields its name."""
    name = f"dir{next(numbers)}"
    os.makedirs(f"{there}/{parent}/{name}/below")
    put(f"{there}/{parent}/{name}/below/file", name.encode())
    with open(f"{here}/{parent}/{name}/below/file"):
        yield name


def move(name):
    os.rename(f"{there}/old/{name}", f"{there}/new/{name}")


def opens(name):
    move(name)
    same(get(f"{here}/new/{name}/below/file"), name.encode())


def lists(name):
    move(name)
    os.listdir(f"{here}/new")
    same(os.listdir(f"{here}/new/{name}"), ["below"])


def renames_it(name):
    move(name)
    os.rename(f"{here}/new/{name}", f"{here}/{name}")


def renames_it_in_place(name):
    move(name)
    os.rename(f"{here}/new/{name}", f"{here}/new/{name}.done")


def opens_after_two_moves(name):
    with in_use() as inner:
        move(name)
        os.rename(f"{there}/old/{inner}", f"{there}/new/{name}/{inner}")
        same(get(f"{here}/new/{name}/{inner}/below/file"), inner.encode())


def opens_one_after_another(name):
    """fused cannot tell whether the second open is a repetition of the first."""
    with in_use() as second:
        opens(name)
        opens(second)


def opens_after_exchange(name):
    with in_use("new") as second:
        renameat2(f"{there}/old/{name}", f"{there}/new/{second}", RENAME_EXCHANGE)
        same(get(f"{here}/new/{second}/below/file"), name.encode())
        same(get(f"{here}/old/{name}/below/file"), second.encode())


def opens_in_a_mount(name):
    same(libc.mount(b"none", f"{here}/old/{name}/below".encode(), b"tmpfs", 0, None), 0)
    try:
        move(name)
        same(os.listdir(f"{here}/new/{name}/below"), [], "unmounted")
    finally:
        for parent in ("new", "old"):
            libc.umount(f"{here}/{parent}/{name}/below".encode())


USES = (opens, lists, renames_it, renames_it_in_place, opens_after_two_moves,
        opens_one_after_another, opens_after_exchange, opens_in_a_mount)
LOADS = {
    "no load": None,
    "renames elsewhere": renames("tmp{}", "mail{}"),
    "renames between the same parents": renames("old", "new"),
    "creates in the old parent": creates,
}

os.mkdir(f"{there}/old")
os.mkdir(f"{there}/new")
ctl("far", "20", node)
for what, load in LOADS.items():
    with running(load):
        for use in USES:
            print(f"{what}: {use.__name__}", flush=True)
            with in_use() as name:
                in_new_thread(use, name)
