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

"""eventspace.py: events at a quota and on a full file system, where a refused change raises none
and the changes that free space raise theirs."""

# setup: [ "$(uname -s)" = Linux ] || skip "needs inotify"
# setup: export DFSD_SEGMENT_MIB=8
# cluster_up 3 -o "events no" -g "reserve 64M"
# setup: tiny_disks_up 256 256 256
# afterwards: must_trees_equal .

import contextlib
import errno
import os

from files import does
from nodes import A, B, check, eventually, fails, get, put, same
from watchers import SENTINELS, Watch, new_directory, set_option, settle, unless_lost

MIB = 1 << 20
PAGE = os.urandom(40_000)


def refused_allocation(watch, path, error):
    with open(path, "r+b") as file:
        fails(error, os.posix_fallocate, file.fileno(), 0, 16 * MIB)
    watch.expect(". CLOSE_WRITE page")


def cleaning_up(watch, top):
    os.chmod(f"{A}/{top}/page", 0o600)
    os.rename(f"{A}/{top}/page", f"{A}/{top}/old")
    watch.expect(". ATTRIB page", ". MOVED_FROM#1 page", ". MOVED_TO#1 old")
    same(get(f"{B}/{top}/old") == PAGE, True)
    os.unlink(f"{A}/{top}/old")
    watch.expect(". DELETE old")


def new_site():
    top = new_directory()
    put(f"{A}/{top}/page", PAGE)
    settle()
    return top


def at_quota():
    """The replay of the last create that fits must not count as another file."""
    top = new_site()
    does(1, "quota", "-b", "64K", "-i", "3", f"/{top}")
    eventually(lambda: os.statvfs(f"{A}/{top}").f_ffree == 1, "the quota is not counted")
    with Watch(top, ".") as watch:
        os.mkdir(f"{A}/{top}/last")
        watch.expect(". CREATE last/")
        fails(errno.EDQUOT, os.mkdir, f"{A}/{top}/more")
        refused_allocation(watch, f"{A}/{top}/page", errno.EDQUOT)
        cleaning_up(watch, top)
    same(os.listdir(f"{B}/{top}"), ["last"])


@contextlib.contextmanager
def no_space():
    def is_full():
        with contextlib.suppress(OSError):
            while True:
                os.posix_fallocate(fd, os.fstat(fd).st_size, MIB)
        return os.statvfs(A).f_bavail * os.statvfs(A).f_frsize < 2 * MIB

    fd = os.open(A, os.O_TMPFILE | os.O_WRONLY)
    eventually(is_full, "not full")
    try:
        yield
    finally:
        os.close(fd)
        eventually(lambda: os.statvfs(A).f_bavail * os.statvfs(A).f_frsize > 16 * MIB, "stays full")


def when_full():
    top = new_site()
    with no_space(), Watch(top, ".") as watch:
        refused_allocation(watch, f"{A}/{top}/page", errno.ENOSPC)
        cleaning_up(watch, top)
    check(not os.listdir(f"{B}/{top}"))


os.mkdir(f"{A}/{SENTINELS}")
set_option(True)
unless_lost(at_quota)
unless_lost(when_full)
