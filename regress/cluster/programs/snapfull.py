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

"""snapfull.py: the checks of snapfull.sh, run by nodes.py."""

import errno
import json
import os
import subprocess
import time

from files import does
from lockers import ctl
from nodes import CLUSTER, A, check, eventually, fails, mkfile

MIB = 1 << 20
names = [f"{n:0255}" for n in range(int(os.environ["FILES"]))]

def free(path):
    st = os.statvfs(path)
    return st.f_bavail * st.f_frsize // MIB

def is_full():
    """Fills the file system.  Each report of the disk corrects its capacity, so it takes turns."""
    st = os.fstat(fd)
    fails(errno.ENOSPC, lambda: [os.posix_fallocate(fd, st.st_size + n * MIB, MIB) for n in range(512)])
    turns.append(os.fstat(fd).st_size)
    time.sleep(0.5)
    return turns[-4:] == [st.st_size] * 4

os.mkdir(f"{A}/dir")
for name in names:
    mkfile(f"{A}/dir/{name}")
os.mkdir(f"{A}/tree")
for name in names[:2000]:
    mkfile(f"{A}/tree/{name}")
does(1, "snapshot", "take", "old")
fd, turns = os.open(f"{A}/filler", os.O_WRONLY | os.O_CREAT), []
eventually(is_full)
os.close(fd)
does(1, "rm", "-r", "/tree")
check(sorted(os.listdir(f"{CLUSTER}/snap/old/tree")) == names[:2000])
subprocess.run(["rm", "-r", f"{A}/dir"], check=True)
check(sorted(os.listdir(f"{CLUSTER}/snap/old/dir")) == names)

# The restart makes a checkpoint.  The reserve must still be free after it.
for command in "stop", "start", "wait":
    ctl(command, 1)
left = free(f"{CLUSTER}/n1/db")
check(left >= 64, left)
does(1, "snapshot", "drop", "old")
eventually(lambda: time.sleep(0.1) or not json.loads(does(1, "-j", "show", "snapshots"))["snapshots"])
