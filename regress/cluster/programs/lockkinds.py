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

"""lockkinds.py: flock(2) and fcntl(2) locks are independent, dfsctl lock conflicts with both,
flock(2) upgrades as on a local file system, and a lock is free when close(2) returns."""

# setup: [ "$(uname -s)" = Linux ] || skip "the kernel sends no lock requests"
# cluster_up 3
# time limit: 200

import fcntl
import os
import struct
import subprocess

from lockers import Locker, dfsctl, end_all, holders, must_wait, shown
from nodes import A, B, C, at, check, eventually, everywhere, put, same

for n in 1, 2, 3:
    eventually(lambda n=n: b'"version":20' in subprocess.run(dfsctl(n, "-j", "status"),
                                                             capture_output=True, check=False).stdout)
put(f"{A}/f", b"")
everywhere("f")
a, b, c = (Locker(path) for path in at("f"))

def command_gets_lock():
    words = dfsctl(3, "lock", "-w", "0", f"{C}/f", "true")
    return subprocess.run(words, stderr=subprocess.DEVNULL, check=False).returncode == 0

# F_GETLK reports the lowest conflicting lock, not the oldest.
a.must("lock", "ex", 10, 5)
a.must("lock", "sh", 1, 5)
same(b.do("test", "ex"), "sh 1 5 0")
same(b.do("test", "ex", 6, 0), "ex 10 5 0")
a.must("lock", "un")

# Each kind excludes only itself, also on one descriptor.
a.must("flock", "ex")
same(b.do("test", "ex"), "un")
same([(l["start"], l["end"]) for l in holders(1)], [(0, 2**63 - 1)])
check(not command_gets_lock())
for kind in "lock", "ofd":
    for locker in a, b:
        locker.must(kind, "ex")
        c.must(kind, "sh", want="EAGAIN")
        locker.must(kind, "un")
        c.must("flock", "sh", want="EAGAIN")
a.must("ofd", "ex")
a.must("flock", "un")
b.must("ofd", "sh", want="EAGAIN")
check(not command_gets_lock())
a.must("ofd", "un")
check(command_gets_lock())
eventually(lambda: not shown(1))

# An upgrade that meets a conflict gives up the shared lock.
a.must("flock", "sh", True)
b.must("flock", "sh")
must_wait(a, "flock", "ex", True)
b.ask("flock", "ex", True)
same(b.answer(), "ok")
b.must("flock", "un")
same(a.answer(), "ok")
a.must("flock", "sh")
b.must("flock", "sh")
b.must("flock", "ex", want="EAGAIN")
# Other conversions let no waiter in.
must_wait(c, "flock", "ex", True)
a.must("flock", "ex")
a.must("flock", "sh")
check(c.is_silent())
a.must("flock", "un")
same(c.answer(), "ok")
# The close of another descriptor of the same open file releases nothing.
c.must("dup")
a.must("flock", "sh", want="EAGAIN")
end_all()
eventually(lambda: not shown(1))

def by_flock(fd):
    fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)

WRITE_LOCK = struct.pack("hhqqi4x", fcntl.F_WRLCK, os.SEEK_SET, 0, 0, 0)

def by_description(fd):
    fcntl.fcntl(fd, fcntl.F_OFD_SETLK, WRITE_LOCK)

def after_test(fd):
    found = fcntl.fcntl(fd, fcntl.F_OFD_GETLK, WRITE_LOCK)
    same(struct.unpack("hhqqi4x", found)[0], fcntl.F_UNLCK)
    by_description(fd)

# The next descriptor is open already, so that its request follows the close at once.
for take in by_flock, by_description, after_test:
    held = None
    for i in range(60):
        fd = os.open(f"{(A, A, B, C)[i % 4]}/f", os.O_RDWR)
        if held is not None:
            os.close(held)
        take(fd)
        if i % 3 == 0:
            os.write(fd, b"x")
        held = fd
    os.close(held)
