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

"""revoked.py: a node with "ahead yes" is cut off or hangs while it fills a tree, and the leader
revokes its delegation.  Without a conflict its pending changes are committed when it
returns.  With one they are lost loudly.  Its mount and raftd last either way."""

# cluster_up 3 -o "ahead yes"
# setup: grep -q '^net=netns' "$CLUSTER/cluster" || skip "no network namespaces"
# time limit: 5 * LIMIT
# afterwards: must_trees_equal .
# afterwards: dfsctl 2 verify || fail "see above"

import errno
import json
import os
import subprocess

from advice import fill, healthy, remedy, shell
from lockers import ctl, pids_of
from nodes import (
    CLUSTER,
    A,
    B,
    C,
    Filler,
    check,
    eventually,
    fails,
    get,
    hold,
    put,
    same,
    there,
    tries,
)

AHEAD_MAX = 1024
FAULTS = {"cut": (("cut", 1), ("heal",)), "hang": (("pause", 1), ("resume", 1))}

def dfsctl(n, *args):
    command = [os.environ["BIN"] + "/dfsctl", "-s", f"{CLUSTER}/n{n}/dfsd.sock", *args]
    return subprocess.run(command, stdout=subprocess.PIPE, check=False).stdout

def alarm():
    return json.loads(dfsctl(1, "-j", "status"))["alarm"]

def logged(text, nodes=(1, 2, 3)):
    return sum(get(f"{CLUSTER}/n{n}/log").count(text.encode()) for n in nodes)

def fsync(path):
    fd = os.open(path, os.O_RDONLY)
    try:
        os.fsync(fd)
    finally:
        os.close(fd)

def away(fault, top):
    """The filler, and the files that node 2 lacks after the revocation."""
    dfsctl(2, "transfer", "2")
    before = logged("revoking its delegation")
    filler = Filler(f"{A}/{top}")
    ctl(*FAULTS[fault][0])
    there(f"{B}/{top}/none")
    missing = filler.missing(f"{B}/{top}")
    check(len(missing) <= AHEAD_MAX, len(missing))
    check(not missing or logged("revoking its delegation") > before)
    return filler, missing

def without_conflict(fault, top):
    filler, missing = away(fault, top)
    os.mkdir(f"{B}/{top}.other")
    os.rename(f"{B}/{top}.other", f"{B}/{top}.moved")
    ctl(*FAULTS[fault][1])
    filler.goes_on()
    filler.stop()
    fsync(f"{A}/{top}")
    same((filler.error, alarm(), filler.missing(f"{C}/{top}")), (None, None, []))
    print(f"{fault}: {len(missing)} pending files were committed")
    return missing

def with_conflict(fault, top):
    filler, missing = away(fault, top)
    for d in [".", *os.listdir(f"{B}/{top}")]:
        put(f"{B}/{top}/{d}/other", b"kept")
    filler.stops = True
    ctl(*FAULTS[fault][1])
    filler.join()
    if not any(not there(f"{B}/{top}/{name}") for name in missing):
        # No name was pending.  A pending write may have been lost or committed.
        ctl("wait", 1)
        for path in (A, A):
            try:
                fsync(path)
            except OSError as e:
                same(e.errno, errno.EIO)
        dfsctl(1, "reload")
        return False
    eventually(lambda: "acknowledged changes: lost" in (alarm() or ""))
    fails(errno.EIO, os.fsync, bystander)
    os.fsync(bystander)
    fails(errno.EIO, fsync, A)
    fails(errno.EIO, os.rename, f"{A}/{top}", f"{A}/{top}.published")
    os.rename(f"{A}/{top}", f"{A}/{top}.broken")
    lost = filler.missing(f"{C}/{top}.broken")
    same(filler.missing(f"{A}/{top}.broken"), lost)
    log = get(f"{CLUSTER}/n1/log").decode()
    same([name for name in lost if f"/{top}/{name}: change lost" not in log], [])
    same(get(f"{A}/{top}.broken/other"), b"kept")
    remedy(2, "loss", "see syslog and repeat the changes, then run dfsctl reload on that node", of=1)
    for name in lost:
        os.makedirs(os.path.dirname(f"{A}/{top}.broken/{name}"), exist_ok=True)
        put(f"{A}/{top}.broken/{name}", filler.contents(name))
    shell(1, "dfsctl reload")
    healthy(1, 2, 3)
    same(filler.missing(f"{C}/{top}.broken"), [])
    print(f"{fault}: {len(lost)} files were lost and reported")
    return True

fill(1)
bystander = os.open(f"{A}/bystander", os.O_RDWR | os.O_CREAT)
pids = pids_of(1)
without_conflict("hang", "hang")
for case in without_conflict, with_conflict:
    # Nothing need be pending at the moment of the cut.
    numbers = tries(range(8), "nothing was pending")
    check(any(case("cut", f"{case.__name__}.{n}") for n in numbers), case.__name__)
hold(".")
same(pids_of(1), pids)
