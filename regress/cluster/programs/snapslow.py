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

"""snapslow.py: on a disk with slow flushes, a truncation that copies data for a snapshot outlasts a
short timeout, because it reports progress often enough."""

# setup: command -v strace >/dev/null || skip "no strace"
# cluster_up 1
# setup: mount_more 1 "$CLUSTER/n1/snap" "snapshots yes"
# setup: mount_more 1 "$CLUSTER/n1/hasty" "timeout 3"
# time limit: 2 * LIMIT

import os
import re
import subprocess

from files import does
from lockers import pids_of
from nodes import CLUSTER, A, check, get, put, same

old = os.urandom(9 << 20)
put(f"{A}/file", old)
does(1, "snapshot", "take", "old")

# A copy takes three flushes, so the eight copies of one entry take longer than the timeout.
raftd = re.search(rb"raftd (\d+)", pids_of(1))[1]
tracer = subprocess.Popen(["strace", "-f", "-o", "/dev/null", "-p", raftd,
                           "-e", "trace=fdatasync,fsync",
                           "-e", "inject=fdatasync,fsync:delay_enter=150ms"],
                          stderr=subprocess.PIPE)
try:
    check(b"attached" in tracer.stderr.readline())
    os.truncate(f"{CLUSTER}/n1/hasty/file", 1)
    put(f"{CLUSTER}/n1/hasty/file", b"short")
finally:
    tracer.terminate()
    tracer.wait()
same(get(f"{A}/file"), b"short")
check(get(f"{CLUSTER}/n1/snap/old/file") == old)
