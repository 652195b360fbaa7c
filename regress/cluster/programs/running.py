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

"""running.py: a program that runs on one node cannot be opened for writing on another.
Its next start takes no commit."""

# setup: [ "$(uname -s)" = Linux ] || skip "the kernel does not tell of execve(2)"
# cluster_up 3 -o "ahead no"
# time limit: 200

import errno
import json
import os
import subprocess

from lockers import Locker, dfsctl, die, shown
from nodes import A, B, C, eventually, everywhere, fails, get, put, retry, same
from restarts import kill_fused, kill_raftd

for n in 1, 2, 3:
    eventually(lambda n=n: b'"version":20' in subprocess.run(dfsctl(n, "-j", "status"),
                                                             capture_output=True, check=False).stdout)
put(f"{A}/cat", get("/bin/cat"), mode=0o755)
everywhere("cat")

def run(mount):
    return subprocess.Popen([f"{mount}/cat"], stdin=subprocess.PIPE)

for here, other in (A, B), (B, C), (C, A):
    # Reads earn the other node a read lease.
    for _ in range(100):
        os.close(os.open(f"{other}/cat", os.O_RDONLY))
    first, second = run(here), run(here)
    for program in first, second:
        fails(errno.ETXTBSY, os.open, f"{other}/cat", os.O_WRONLY | os.O_TRUNC)
        locker = Locker(f"{other}/cat", os.O_RDONLY)
        locker.must("flock", "ex", True)
        locker.must("flock", "un")
        locker.leave()
        eventually(lambda: not shown(1))
        program.communicate()
        same(program.returncode, 0)
    os.close(os.open(f"{other}/cat", os.O_WRONLY))

# A script is not protected, since its interpreter only reads it.
for i in range(10):
    put(f"{B}/script", f"#!/bin/sh\nexit {i}\n".encode(), os.O_TRUNC, 0o755)
    same(subprocess.run([f"{A}/script"], check=False).returncode, i)


def entries():
    return json.loads(subprocess.check_output(dfsctl(1, "-j", "show", "log")))["applied"]


def starts_without_commits():
    before = entries()
    for _ in range(50):
        same(subprocess.run([f"{A}/script"], check=False).returncode, 9)
    return entries() - before < 10


retry(starts_without_commits, "commits for the starts of a script")

# The lock that outlasts a program protects its next run, and yields to a writer in between.
for _ in range(2):
    run(A).communicate()
    program = run(A)
    fails(errno.ETXTBSY, os.open, f"{B}/cat", os.O_WRONLY)
    program.communicate()
    os.close(os.open(f"{B}/cat", os.O_WRONLY))

# Nor does it fail a writer after a restart, or when its node has died.
for disturb in kill_raftd, kill_fused, die:
    run(C).communicate()
    disturb(3)
    os.close(os.open(f"{B}/cat", os.O_WRONLY))
