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

"""roundtrips.py: on a distant follower, an open needs no read barrier at the leader.  Nor do
create, mkdir, chmod, unlink and rename, which take one log entry each.  Nor does a web page after
another node has written an unrelated file or renamed an unrelated directory.

On a busy machine a lease can lapse, and housekeeping adds log entries.  Each call is therefore
repeated until it has reached its counts once."""

# cluster_up 3
# setup: grep -q '^net=netns' "$CLUSTER/cluster" || skip "no network namespaces"
# setup: must_within "$LIMIT" dfsctl 1 transfer 1
# setup: ctl far 40 3 || fail "far"
# setup: ctl wait 1 2 3 || fail "not current"
# time limit: 3 * LIMIT

import itertools
import json
import os
import re
import subprocess
import time

from lockers import dfsctl, leader
from nodes import B, C, eventually, get, mkfile, put, retry

# Keeps the node below the rate at which it shares its lease with fused, whose reads count as
# unasked but not as barriers.
PAUSE = 0.5
NAMES = (f"{C}/{n}" for n in itertools.count())
OTHERS = (f"other/{n}" for n in itertools.count())
PAGE = [f"{C}/www/{n}" for n in range(30)]
# The leader excludes a busy block of this many inode numbers from read leases as a whole.
BLOCK = 256


def counts():
    """Node 3's read barriers, those of them under its lease, and its applied log entries."""
    metrics = subprocess.check_output(dfsctl(3, "show", "metrics"), text=True)
    barriers = int(re.search(r"^dfsd_barrier_seconds_count\S* (\d+)", metrics, re.MULTILINE)[1])
    log = json.loads(subprocess.check_output(dfsctl(3, "-j", "show", "log")))
    return barriers, log["unasked"], log["applied"]


def costs(what, want_entries, call, *args):
    time.sleep(PAUSE)
    before = counts()
    call(*args)
    barriers, unasked, entries = (new - old for new, old in zip(counts(), before))
    print(f"{what}: {barriers} barriers, {unasked} under the lease, {entries} log entries")
    return barriers == unasked and entries == want_entries and leader() != 3


def new_file():
    path = next(NAMES)
    mkfile(path)
    return path


def create(path):
    os.close(os.open(path, os.O_WRONLY | os.O_CREAT))


def unlink_is_cheap():
    # The second link avoids the entries that free the inode.
    path = new_file()
    os.link(path, next(NAMES))
    # The lease excludes a linked inode for up to two seconds.
    time.sleep(2)
    return costs("unlink", 1, os.unlink, path)


def rename_is_cheap():
    # Likewise for new inodes after an earlier attempt.
    path = new_file()
    time.sleep(2)
    return costs("rename", 1, os.rename, path, next(NAMES))


def remote_barriers():
    """Node 3's read barriers that took most of its round trip, or longer."""
    metrics = subprocess.check_output(dfsctl(3, "show", "metrics"), text=True)
    total = re.search(r"^dfsd_barrier_seconds_count\S* (\d+)", metrics, re.MULTILINE)
    bucket = r'^dfsd_barrier_seconds_bucket\S*le="0.032768"\S* (\d+)'
    local = re.search(bucket, metrics, re.MULTILINE)
    return int(total[1]) - int(local[1])


def page_trips(paths):
    before = remote_barriers()
    for path in paths:
        for suffix in ".local", ".override":
            os.path.exists(path + suffix)
        get(path)
    return remote_barriers() - before


def page_is_local_after(what, change):
    """Calls `change` with a new directory on node 2, once node 3's lease covers that."""
    name = next(OTHERS)
    os.mkdir(f"{B}/{name}")
    mkfile(f"{B}/{name}/file")
    eventually(lambda: page_trips([f"{C}/{name}/file", *PAGE]) == 0, "lease")
    change(f"{B}/{name}")
    trips = page_trips(PAGE)
    print(f"page after {what}: {trips} round trips")
    # The count includes the lookups with which node 3 follows a renamed directory.
    return trips <= 2 and leader() != 3


def write_file(directory):
    put(f"{directory}/file", b"data")


def rename_directory(directory):
    os.rename(directory, f"{directory}.old")


put(f"{C}/file", b"data")
retry(lambda: costs("open", 0, get, f"{C}/file"), "cost of open")
retry(lambda: costs("create", 1, create, next(NAMES)), "cost of create")
retry(lambda: costs("mkdir", 1, os.mkdir, next(NAMES)), "cost of mkdir")
retry(lambda: costs("chmod", 1, os.chmod, new_file(), 0o600), "cost of chmod")
retry(unlink_is_cheap, "cost of unlink")
retry(rename_is_cheap, "cost of rename")

os.mkdir(f"{B}/www")
for number in range(len(PAGE) + BLOCK):
    mkfile(f"{B}/www/{number}")
os.mkdir(f"{B}/other")
retry(lambda: page_is_local_after("a write", write_file), "page after a write")
retry(lambda: page_is_local_after("a rename", rename_directory), "page after a rename")
