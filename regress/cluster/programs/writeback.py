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

"""writeback.py: writing a mapping back stores only the bytes that were changed through it, and
happens before a write lock is released and before a search for holes."""

# setup: [ "$(uname -s)" = Linux ] || skip "needs Linux"
# cluster_up 3
# setup: mount_more 1 "$CLUSTER/n1/second"
# setup: mount_more 1 "$CLUSTER/n1/ahead" "ahead yes"
# time limit: 5 * LIMIT

import contextlib
import fcntl
import itertools
import mmap
import os
import subprocess
from subprocess import PIPE

import restarts
from nodes import (
    CLUSTER,
    KERNEL,
    MOUNTS,
    A,
    B,
    C,
    check,
    eventually,
    get,
    processes,
    put,
    same,
)

SECOND, AHEAD = f"{CLUSTER}/n1/second", f"{CLUSTER}/n1/ahead"
INLINE, LARGE = 3000, 600_000
names = (f"file{n}" for n in itertools.count())


@contextlib.contextmanager
def mapped(size, other=B):
    """A new file of dashes: its name, a descriptor and a mapping on node 1, and a descriptor on
    the mount `other`."""
    name = next(names)
    put(f"{A}/{name}", b"-" * size)
    fd, remote = (os.open(f"{mount}/{name}", os.O_RDWR) for mount in (A, other))
    with mmap.mmap(fd, 0) as pages:
        yield name, fd, pages, remote
    os.close(fd)
    os.close(remote)


def write(fd, data, offset):
    os.pwrite(fd, data, offset)
    os.fsync(fd)


def begins(name, want):
    same(get(f"{C}/{name}")[:len(want)], want, name)


def other_bytes_of_the_page():
    for size, other in itertools.product((INLINE, LARGE), (B, SECOND)):
        with mapped(size, other) as (name, _, pages, remote):
            pages[0:6:5] = b"MM"
            write(remote, b"ww", 2)
            pages.flush()
            begins(name, b"M-ww-M-")


def the_same_bytes_in_turns():
    """A page that has seen the remote write may overwrite it, even with the bytes from before."""
    with mapped(LARGE) as (name, _, pages, remote):
        for turn in range(50):
            write(remote, b"w", turn)
            eventually(lambda turn=turn: pages[turn] == ord("w"), "the remote write")
            pages[turn] = ord("-")
            pages.flush()
        begins(name, b"-" * 50)


def own_writes():
    """Only a direct write is hidden from the pages of its own mount."""
    with mapped(LARGE) as (name, fd, pages, remote):
        direct = os.open(f"{A}/{name}", os.O_RDWR | os.O_DIRECT)
        for turn in range(0, 150, 3):
            os.pwrite(remote, b"w", LARGE - 1)
            os.pwrite(fd, b"b", turn)
            pages[turn] = ord("M")
            os.pwrite(direct, b"d", turn + 1)
            pages[turn + 2] = ord("M")
        pages.flush()
        os.close(direct)
        begins(name, b"MdM" * 50)


def truncations():
    with mapped(LARGE) as (name, _, pages, remote):
        pages[0:LARGE:2] = b"M" * (LARGE // 2)
        os.ftruncate(remote, 4)
        os.ftruncate(remote, 6)
        pages.flush()
        same(get(f"{C}/{name}"), b"M-M-\0\0")


def interleaved_slots():
    name = next(names)
    put(f"{A}/{name}", bytes(LARGE))

    def fill(node):
        with open(f"{MOUNTS[node]}/{name}", "r+b") as file, mmap.mmap(file.fileno(), 0) as pages:
            pages[node::3] = b"abc"[node:node + 1] * (LARGE // 3)
            pages.flush()
        return True
    processes(3, fill)
    check(get(f"{A}/{name}") == b"abc" * (LARGE // 3), "a slot is lost")


def releases_of_write_locks():
    def by_close(fd):
        os.close(os.dup(fd))

    for lock, release in (
            (fcntl.lockf, lambda fd: fcntl.lockf(fd, fcntl.LOCK_UN)),
            (fcntl.lockf, lambda fd: fcntl.lockf(fd, fcntl.LOCK_SH)),
            (fcntl.lockf, by_close),
            (fcntl.flock, lambda fd: fcntl.flock(fd, fcntl.LOCK_UN)),
            (fcntl.flock, lambda fd: fcntl.flock(fd, fcntl.LOCK_SH))):
        with mapped(LARGE) as (_, fd, pages, remote):
            lock(fd, fcntl.LOCK_EX)
            pages[-1:] = b"M"
            release(fd)
            lock(remote, fcntl.LOCK_SH)
            same(os.pread(remote, 2, LARGE - 2), b"-M")


def searches_for_holes():
    with open(f"{A}/{next(names)}", "w+b") as file:
        file.truncate(8 << 20)
        with mmap.mmap(file.fileno(), 0) as pages:
            pages[4 << 20] = 1
            same(os.lseek(file.fileno(), 0, os.SEEK_DATA), 4 << 20)
            pages[0] = 1
            check(os.lseek(file.fileno(), 0, os.SEEK_HOLE) > 0, "a store is in a hole")


def archives_of_a_file_without_blocks():
    """tar(1) does not search such a file for data."""
    for is_cached in (False, True):
        name = next(names)
        with open(f"{A}/{name}", "wb") as file:
            file.truncate(LARGE)
        if is_cached:
            get(f"{A}/{name}")
        same(os.stat(f"{A}/{name}").st_blocks, 0)
        # A later child would close the inherited descriptor, and so write the mapping back.
        copy = ["sh", "-c", 'read go && tar --sparse -cf - "$0" | tar -xOf -', name]
        with (subprocess.Popen(copy, cwd=A, stdin=PIPE, stdout=PIPE) as tar,
              open(f"{A}/{name}", "r+b") as file, mmap.mmap(file.fileno(), 0) as pages):
            pages[-1:] = b"M"
            same(tar.communicate(b"\n")[0][-1:], b"M", is_cached)


def files_that_are_not_committed_yet():
    os.mkdir(f"{AHEAD}/filling")
    for n in range(100):
        with open(f"{AHEAD}/filling/{n}", "w+b", buffering=0) as file:
            file.write(b"--")
            with mmap.mmap(file.fileno(), 0) as pages:
                pages[0:1] = b"M"
    same({get(f"{C}/filling/{n}") for n in range(100)}, {b"M-"})


def restarts_with_dirty_pages():
    """Node 1 learns of the remote write only after the restart."""
    for restart in (restarts.restart, restarts.kill_raftd, restarts.kill_both):
        with mapped(LARGE) as (name, fd, pages, remote):
            os.pwrite(fd, b"b", 0)
            pages[0:1] = b"M"
            restart(1)
            pages[1:2] = b"M"
            with restarts.raftd_down(1):
                write(remote, b"ww", 2)
            restarts.ctl("wait", 1)
            fcntl.flock(fd, fcntl.LOCK_EX)
            pages[3:4] = b"M"
            fcntl.flock(fd, fcntl.LOCK_UN)
            begins(name, b"MMwM-")


other_bytes_of_the_page()
the_same_bytes_in_turns()
own_writes()
truncations()
interleaved_slots()
releases_of_write_locks()
searches_for_holes()
archives_of_a_file_without_blocks()
files_that_are_not_committed_yet()
# Older kernels do not repeat the requests of a killed fused.
if KERNEL >= (6, 9):
    restarts_with_dirty_pages()
