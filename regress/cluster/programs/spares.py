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

# cluster_up 1
"""A spare segment is synced in small parts, because one large flush would delay those of the log."""

import re
import shutil
import subprocess
from pathlib import Path

from disks import db
from lockers import pids_of
from nodes import CLUSTER, check, eventually, skip

if not shutil.which("strace"):
    skip("no strace")
raftd, trace = re.search(rb"raftd (\d+)", pids_of(1))[1], Path(CLUSTER, "trace")
trace.touch()


def bursts():
    """The bytes between two syncs of a segment whose first write was seen."""
    calls = r"pwrite64\(.*, (\d+), (\d+)[) ]|(fsync|fdatasync)\("
    found, unsynced = [], None
    for size, offset, sync in re.findall(calls, trace.read_text()):
        if offset == "0" and unsynced is None:
            unsynced = 0
        if unsynced is not None:
            found += [unsynced] if sync else []
            unsynced = 0 if sync else unsynced + int(size)
    return found


def spares():
    return len(list(Path(db(1), "wal").glob("[0-9]*"))) - 1


# The first spares are needed at once.  Further ones follow at intervals.
eventually(lambda: spares() >= 3)
words = ["strace", "-f", "-s0", "-o", trace, "-p", raftd, "-P", f"{db(1)}/wal/new"]
with subprocess.Popen(words, stderr=subprocess.DEVNULL) as tracer:
    try:
        eventually(lambda: sum(bursts()) >= 4 << 20, "no spare is created")
    finally:
        tracer.terminate()
check(max(bursts()) <= 1 << 20, "unsynced bytes", max(bursts()))
