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

"""filling.py: with "ahead yes" only directories that the node has just created and is still
filling are changed before the commit, and no user's calls there restart raftd."""

# setup: [ "$(uname -s)" = Linux ] || skip "needs named pipes on the mount"
# cluster_up 3 -o "ahead yes"
# time limit: 4 * LIMIT
# afterwards: must_trees_equal .

import errno
import os
import subprocess
import threading
import time

from lockers import ctl, pids_of
from nodes import (
    CLUSTER,
    LIMIT,
    A,
    B,
    Filler,
    answered,
    check,
    eventually,
    get,
    hold,
    mkfile,
    nobody,
    put,
    same,
    tries,
)


def early(work, *args):
    """How many changes of that work were acknowledged before their commit."""
    before = answered()
    work(*args)
    return answered() - before

def dfsctl(n, *args):
    subprocess.check_output([os.environ["BIN"] + "/dfsctl", "-s", f"{CLUSTER}/n{n}/dfsd.sock", *args])

def everyday(d):
    """Locks, a log, a spool, and a file that is replaced."""
    for n in range(20):
        mkfile(f"{d}/lock")
        os.link(f"{d}/lock", f"{d}/link")
        os.mkdir(f"{d}/lock.d")
        with open(f"{d}/log", "a") as f:
            f.write("line\n")
        for name in f"mail.{time.monotonic_ns()}", "conf":
            with open(f"{d}/tmp", "w") as f:
                f.write("text")
            os.rename(f"{d}/tmp", f"{d}/{name}")
        os.rmdir(f"{d}/lock.d")
        os.unlink(f"{d}/link")
        os.unlink(f"{d}/lock")

def lock_and_unlock(d):
    for _ in range(20):
        mkfile(f"{d}/lock")
        os.unlink(f"{d}/lock")

pids = pids_of(1)

# Existing directories, also right after bulk work elsewhere.
os.mkdir(f"{B}/old")
for d in A, f"{A}/old":
    hold(".")
    same(early(everyday, d), 0, d)

# A new directory becomes an existing one when it stops growing, is synced, is renamed, or is
# used by another node.
d = hold(".")
eventually(lambda: early(lock_and_unlock, f"{A}/{d}") == 0)
same(early(everyday, f"{A}/{d}"), 0)
d = hold(".")
fd = os.open(f"{A}/{d}", os.O_RDONLY)
os.fsync(fd)
same(early(everyday, f"{A}/{d}"), 0)
d = hold(".")
os.rename(f"{A}/{d}", f"{A}/published")
same(early(everyday, f"{A}/published"), 0)
d = hold(".")
get(f"{B}/{d}/busy.last")
same(early(everyday, f"{A}/{d}"), 0)

# A quota that is used up matters only beneath its directory.
os.mkdir(f"{A}/full")
put(f"{A}/full/mail", b"m" * (1 << 20))
dfsctl(1, "quota", "-b", "1M", "/full")
filler = Filler(f"{A}/beside")
eventually(lambda: early(filler.goes_on) > 200)
filler.stop()

# Inodes without a name are freed while a user still changes them.
def changes_orphans(d):
    os.mkfifo(f"{d}/pipe")
    os.mkdir(f"{d}/dir")
    fds = [os.open(f"{d}/pipe", os.O_RDWR), os.open(f"{d}/dir", os.O_RDONLY)]
    os.unlink(f"{d}/pipe")
    os.rmdir(f"{d}/dir")
    end = time.monotonic() + LIMIT
    gap, changed = 0.01, 0
    for n in range(1 << 30):
        mkfile(f"{d}/{n}")
        # Each change renews the pipe's pin, so the gaps grow until the pin ends in one.
        if time.monotonic() < changed + gap:
            continue
        gap, changed = 2 * gap, time.monotonic()
        try:
            for fd in fds * 10:
                os.utime(fd)
                os.chmod(fd, 0o700)
        except OSError as e:
            return same(e.errno, errno.ESTALE)
        check(time.monotonic() < end, "the pipe is never freed")

for _ in range(5):
    d = hold(".")
    os.chmod(f"{A}/{d}", 0o777)
    nobody(lambda d=d: changes_orphans(f"{A}/{d}"))
    put(f"{A}/{d}/synced", b"")
same(pids_of(1), pids)
check(b"acknowledged changes" not in get(f"{CLUSTER}/n1/log"))
check(b"predicted" not in get(f"{CLUSTER}/n1/log"))

# A change that waits for the delegation of a hung node holds up no other program of its node.
def passes(n):
    dfsctl(3, "transfer", "3")
    os.mkdir(f"{B}/moves.{n}")
    own = os.open(f"{B}/own", os.O_WRONLY | os.O_CREAT | os.O_SYNC)
    moves = os.open(B, os.O_RDONLY)
    filler = Filler(f"{A}/hangs.{n}")
    ctl("pause", 1)
    mover = threading.Thread(target=os.rename, args=(f"moves.{n}", f"moved.{n}"),
                             kwargs={"src_dir_fd": moves, "dst_dir_fd": moves})
    mover.start()
    for _ in range(30):
        os.write(own, b"x")
    has_passed = mover.is_alive()
    mover.join()
    ctl("resume", 1)
    filler.goes_on()
    filler.stop()
    return has_passed

check(any(passes(n) for n in tries(range(5), "the writer waited")),
      "the writer waits for the hung node")
