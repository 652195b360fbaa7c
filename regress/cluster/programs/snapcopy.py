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

"""snapcopy.py: an overwrite or a truncation that has no space for its copy fails by itself, and
not at close.  It changes nothing, and works again once the snapshot is dropped."""

# cluster_up 1 -g 'reserve 64M'
# setup: disks_up 640
# setup: mount_more 1 "$CLUSTER/snap" "snapshots yes"
# time limit: 120

import errno
import json
import os
import subprocess
import time

from files import does
from lockers import ctl
from nodes import CLUSTER, A, check, eventually, fails, put, same

MIB = 1 << 20
path = f"{A}/file"

def free_extents():
    st = os.statvfs(A)
    return st.f_bavail * st.f_frsize // MIB

def first_bytes(file):
    with open(file, "rb", buffering=0) as opened:
        return b"".join(os.pread(opened.fileno(), 1, n * MIB) for n in range(extents))

def leaves_free(most):
    """Takes any excess.  True once there has been none for a few reports of the disk."""
    excess = free_extents() - most
    if excess > 0:
        os.posix_fallocate(filler, os.fstat(filler).st_size, excess * MIB)
    calm.append(excess <= 0)
    time.sleep(0.5)
    return calm[-4:] == [True] * 4

extents = 160
for _ in range(extents // 4):
    put(path, b"o" * (4 * MIB), os.O_APPEND)
# The restart frees the space that the log has set aside for those writes.
for command in "stop", "start", "wait":
    ctl(command, 1)

# Space does not count as low, and all the writes together are small.
filler, calm = os.open(f"{A}/filler", os.O_WRONLY | os.O_CREAT), []
eventually(lambda: leaves_free(96))
does(1, "snapshot", "take", "old")
check(64 < free_extents() < extents, free_extents(), extents)

# A truncation that cannot finish takes no space.
def kept():
    return json.loads(does(1, "-j", "show", "snapshots"))["kept_bytes"]
fails(errno.ENOSPC, os.truncate, path, 1)
check(kept() < MIB, kept())

fd, written = os.open(path, os.O_WRONLY), 0
def overwrite_all():
    global written
    while written < extents:
        os.pwrite(fd, b"n", written * MIB)
        written += 1
fails(errno.ENOSPC, overwrite_all)
os.fsync(fd)
os.close(fd)
want = b"n" * written + b"o" * (extents - written)
same(first_bytes(path), want)

fails(errno.ENOSPC, os.truncate, path, 1)
same(subprocess.run(["fallocate", "-p", "-l", "1G", path], capture_output=True,
                    check=False).returncode, 1)
same(first_bytes(path), want)
same(first_bytes(f"{CLUSTER}/snap/old/file"), b"o" * extents)

does(1, "snapshot", "drop", "old")
os.truncate(path, 0)
eventually(lambda: free_extents() > extents)
