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

"""A lock holder for fencing.py: begins every kind of change at SIGUSR1, and waits to be killed.

usage: fencing_holder.py flock|fcntl|none LOCK REPORT DIRECTORY...

It appends its process ID to the local file REPORT when it is ready, and again once it has begun."""

import contextlib
import fcntl
import mmap
import os
import signal
import sys
import threading

kind, lock_path, report_path, *directories = sys.argv[1:]


def report():
    with open(report_path, "a") as file:
        print(os.getpid(), file=file)


def prepare(directory):
    """Returns the changes.  Each file is written once, so that its next change needs no lookup."""
    def opened(name, flags=0):
        fd = os.open(f"{directory}/{name}", os.O_RDWR | os.O_CREAT | flags, 0o644)
        os.write(fd, b"first")
        os.fsync(fd)
        return fd

    small, large, truncated, mode, attribute = map(opened, ("small", "large", "truncated", "mode", "xattr"))
    appended = opened("appended", os.O_APPEND)
    mapping = mmap.mmap(opened("mapped"), 0)
    mapping[:] = b"dirty"
    return mapping, [
        lambda: os.pwrite(small, b"stale", 0),
        lambda: os.pwrite(large, b"stale" * 200_000, 0),
        lambda: os.write(appended, b"stale"),
        lambda: os.ftruncate(truncated, 1),
        lambda: os.fchmod(mode, 0o600),
        lambda: os.setxattr(attribute, "user.stale", b"1"),
    ]


def attempt(change):
    with contextlib.suppress(OSError):
        change()


signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
if kind != "none":
    {"flock": fcntl.flock, "fcntl": fcntl.lockf}[kind](os.open(lock_path, os.O_RDWR), fcntl.LOCK_EX)
prepared = [prepare(directory) for directory in directories]
report()
signal.sigwait([signal.SIGUSR1])
for _, changes in prepared:
    for change in changes:
        threading.Thread(target=attempt, args=(change,), daemon=True).start()
report()
signal.pause()
