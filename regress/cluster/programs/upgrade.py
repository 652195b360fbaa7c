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
"""upgrade.py hold|locked|free directory ...: the open files and locks of upgrade.sh."""

import fcntl
import os
import signal
import sys

# Each file is named after the kind of lock that its holder has.
LOCKS = {"flock": fcntl.flock, "fcntl": fcntl.lockf}


def hold(directory):
    """Keeps a working directory, locks and an unlinked file, and uses them at SIGTERM."""
    parent = os.getppid()
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
    os.mkdir(directory)
    os.chdir(directory)
    files = {name: os.open(name, os.O_RDWR | os.O_CREAT) for name in (*LOCKS, "unlinked")}
    for fd in files.values():
        os.write(fd, b"before ")
    for name, lock in LOCKS.items():
        lock(files[name], fcntl.LOCK_EX)
    os.unlink("unlinked")
    print("ready", flush=True)
    while not signal.sigtimedwait([signal.SIGTERM], 1):
        if os.getppid() != parent:
            return
    assert set(os.listdir()) == set(LOCKS)
    for name, fd in files.items():
        os.write(fd, b"after")
        os.fsync(fd)
        assert os.pread(fd, 100, 0) == b"before after", name
    for name, lock in LOCKS.items():
        lock(files[name], fcntl.LOCK_UN)


def is_granted(path, lock, how):
    with open(path, "rb+") as file:
        try:
            lock(file, how | fcntl.LOCK_NB)
        except BlockingIOError:
            return False
        lock(file, fcntl.LOCK_UN)
        return True


def locked(directory):
    """Each lock conflicts with its own kind only."""
    for name in LOCKS:
        for kind, lock in LOCKS.items():
            granted = is_granted(f"{directory}/{name}", lock, fcntl.LOCK_SH)
            assert granted == (kind != name), (directory, name, kind)


def free(directory):
    for name, lock in LOCKS.items():
        assert is_granted(f"{directory}/{name}", lock, fcntl.LOCK_EX), (directory, name)


for argument in sys.argv[2:]:
    {"hold": hold, "locked": locked, "free": free}[sys.argv[1]](argument)
