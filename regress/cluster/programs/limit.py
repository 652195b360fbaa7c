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

"""limit.py: the checks of limit.sh, run by nodes.py."""

import errno
import glob
import os
import re
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

from disks import MIB, NODES, Directory, check_apply_never_stopped, db
from files import attempt, does
from lockers import ctl
from nodes import A, check, eventually, put

NOBODY = 65534
# btrfs has no limit.
HAS_FEW_INODES = any(os.statvfs(db(node)).f_files for node in NODES)
SMALL = 3000 if HAS_FEW_INODES else 40_000
# A file above 64 KiB also has a checksum file.
MEDIUM, LARGE = 70_000, 2 * MIB


def fits(call: Callable, *args: object) -> bool:
    try:
        call(*args)
    except OSError as e:
        if e.errno != errno.ENOSPC:
            raise
        return False
    return True


def on_all_nodes(work: Callable, *args: object) -> None:
    """Runs work(directory, *args) on the three nodes at once, as the unprivileged user."""
    os.seteuid(NOBODY)
    try:
        with ThreadPoolExecutor() as pool:
            list(pool.map(lambda directory: work(directory, *args), directories))
    except OSError as e:
        # eventually would ignore an OSError.
        raise AssertionError(work.__name__, str(e)) from e
    finally:
        os.seteuid(0)
        check_apply_never_stopped()


def count() -> int:
    return sum(len(directory.files) for directory in directories)


def fill(directory: Directory, size: int) -> None:
    for name in set(os.listdir(directory.path)) - set(directory.files):
        os.unlink(f"{directory.path}/{name}")
    while fits(directory.create, size):
        pass


def fill_all(size: int, least: int) -> None:
    """The space of removed files may return only after a checkpoint."""
    def has_enough() -> bool:
        on_all_nodes(fill, size)
        return count() >= least
    eventually(has_enough, f"{least} files of {size} bytes")
    print(f"{count()} files of {size} bytes", flush=True)


def grow(directory: Directory) -> None:
    """Extends the files, in turn by write and by truncate."""
    for number, (name, old) in enumerate(list(directory.files.items())):
        path = f"{directory.path}/{name}"
        if number % 2:
            if fits(os.truncate, path, len(old) + MEDIUM):
                directory.files[name] += bytes(MEDIUM)
        elif fits(put, path, more := os.urandom(MEDIUM), os.O_APPEND):
            directory.files[name] += more
        else:
            # A part of the write may have fitted.
            directory.files[name] += more[:os.stat(path).st_size - len(old)]


def overwrite(directory: Directory) -> None:
    """Under a snapshot, each of these small changes needs a further backing file."""
    for name, old in list(directory.files.items()):
        if fits(put, f"{directory.path}/{name}", b"x"):
            directory.files[name] = b"x" + old[1:]


def churn(directory: Directory, size: int) -> None:
    """Replaces files, and removes one whenever that is refused."""
    for _ in range(min(len(directory.files) // 2, 300)):
        if not fits(directory.replace, size):
            directory.remove(1)
    directory.remove(len(directory.files) // 4)
    fill(directory, size)


def takes_snapshot() -> bool:
    on_all_nodes(lambda directory: directory.remove(1 + len(directory.files) // 8))
    done = attempt(1, "snapshot", "take", "full")
    check(done.returncode == 0 or b"file system full" in done.stderr, done)
    return done.returncode == 0


def work_at_limit(size: int, stop: str = "") -> None:
    """Leaves the file system empty.  `stop` is the command of ctl for a restart at the limit."""
    on_all_nodes(churn, size)
    eventually(takes_snapshot)
    check(count() > 0, "a snapshot fits only in an empty file system")
    on_all_nodes(overwrite)
    on_all_nodes(churn, size)
    if stop:
        for command in stop, "start", "wait":
            ctl(command, *NODES)
        on_all_nodes(fill, size)
    on_all_nodes(Directory.compare)
    on_all_nodes(Directory.clear)
    does(2, "snapshot", "drop", "full")


def check_health() -> None:
    if HAS_FEW_INODES:
        eventually(lambda: re.search(rb"(?m)^(warning|critical): .*\binodes\b", attempt(1, "health").stdout))


directories = [Directory(node) for node in NODES]
for each in directories:
    os.chown(each.path, NOBODY, NOBODY)
if not HAS_FEW_INODES:
    # Otherwise small files would take very long to reach the limit.
    with open(f"{A}/ballast", "wb") as ballast:
        while (space := os.statvfs(A)).f_bavail * space.f_frsize > 24 * MIB:
            os.posix_fallocate(ballast.fileno(), ballast.seek(0, os.SEEK_END), 4 * MIB)

fill_all(SMALL, 250)
first_count = count()
check_health()
work_at_limit(SMALL, "stop")

fill_all(MEDIUM, 120)
check_health()
work_at_limit(MEDIUM, "kill")

on_all_nodes(lambda directory: all(fits(directory.create, 0) for _ in range(first_count // 3)))
on_all_nodes(grow)
work_at_limit(MEDIUM)

if not HAS_FEW_INODES:
    os.unlink(f"{A}/ballast")
fill_all(LARGE, 15)
work_at_limit(LARGE, "kill")

for node in NODES:
    eventually(lambda node=node: not glob.glob(f"{db(node)}/data/*/*"), "backing files remain", node)
fill_all(*((SMALL, first_count * 9 // 10) if HAS_FEW_INODES else (LARGE, 15)))
does(1, "verify")
check_apply_never_stopped()
