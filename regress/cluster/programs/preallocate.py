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

"""preallocate.py: fallocate(2) hardly changes the size of the file system.  btrfs reports
preallocated space as used only after a delay, for which raftd must allow.

	DISKFS=name	file system of the data directory (btrfs)"""

# setup: DISKFS=${DISKFS:-btrfs}
# cluster_up 1
# setup: loops_up || skip "no loop device with $DISKFS"
# time limit: LIMIT
# afterwards: ! grep "not preallocated\|cannot preallocate" "$(ctl log 1)" || fail "the disk lacked the space"

import os
import subprocess
import time

from nodes import CLUSTER, A, check

MIB = 1 << 20
# btrfs takes space for its own metadata in chunks.
TOLERANCE = 300 * MIB


def size():
    stat = os.statvfs(A)
    return stat.f_blocks * stat.f_frsize


def stays_level(what):
    """Watches for longer than the interval of the node's measurements."""
    end = time.monotonic() + 1.5
    while time.monotonic() < end:
        now = size()
        check(abs(now - first) < TOLERANCE, f"{what}: {first // MIB} MiB, then {now // MIB}")


def preallocate(name, mib):
    with open(f"{A}/{name}", "wb") as file:
        os.posix_fallocate(file.fileno(), 0, mib * MIB)


first = size()
preallocate("large", 512)
stays_level("a large file")
for number in range(32):
    preallocate(number, 16)
stays_level("small files")
# btrfs commits on behalf of another program, without raftd's knowledge.
subprocess.run(["sync", "-f", f"{CLUSTER}/n1/db"], check=True)
stays_level("after a commit")
preallocate("last", 1024)
stays_level("half of the remaining space")
