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

"""unequal.py: one node has a slower link than the others.  Bulk writes of every kind leave it only
a little behind, and it keeps its lock.  If it lags beyond its lease, a rival gets the lock.  Without
a mount it slows nobody."""

# cluster_up 3 -g "lock lease 5"
# setup: grep -q '^net=netns' "$CLUSTER/cluster" || skip "no network namespaces"
# setup: ctl slow 20 3 || skip "no tbf queueing discipline"

import contextlib
import errno
import fcntl
import os
import re
import subprocess
from collections.abc import Callable

from files import does
from nodes import MOUNTS, A, B, C, check, eventually, fails, get, put, same, write
from restarts import Worker, ctl, logged, make_leader, pids

MIB = 1 << 20
DATA = os.urandom(16 * MIB)
PACING = "node 3: behind: pacing bulk writes"


def received() -> int:
    """The bytes that have crossed the slow link."""
    (raftd,) = pids(3, "raftd")
    return int(re.search(rb"eth0: *(\d+)", get(f"/proc/{raftd}/net/dev"))[1])


def paced_seconds(node: int) -> float:
    pattern = rb'dfsd_peer_paced_seconds_total\{peer="3"\} (\S+)'
    return float(re.search(pattern, does(node, "show", "metrics"))[1])


def in_pieces(size: int) -> Callable[[int, str], None]:
    def copy(node: int, name: str) -> None:
        with open(f"{MOUNTS[node - 1]}/{name}", "wb", buffering=0) as file:
            for at in range(0, len(DATA), size):
                write(file.fileno(), DATA[at:at + size])
    return copy


def by_range(node: int, name: str) -> None:
    with open(f"{MOUNTS[node - 1]}/large", "rb") as old, open(f"{MOUNTS[node - 1]}/{name}", "wb") as new:
        while os.copy_file_range(old.fileno(), new.fileno(), len(DATA)):
            pass


def by_dfsctl(node: int, name: str) -> None:
    does(node, "put", f"/{name}", data=DATA)


def is_granted(fd: int) -> bool:
    try:
        fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


def rewrites(path: str):
    while True:
        put(path, DATA[:MIB // 8])
        yield


make_leader(1)
put(f"{A}/lock", b"")
holder, rival = (os.open(f"{mount}/lock", os.O_RDWR) for mount in (C, B))
check(is_granted(holder))

copies = [(1, "large", in_pieces(MIB)), (2, "small", in_pieces(4096)), (2, "range", by_range), (1, "put", by_dfsctl)]
for node, name, copy in copies:
    before, waited = received(), paced_seconds(node)
    copy(node, name)
    lacking = len(DATA) - (received() - before)
    check(lacking < 4 * MIB, name, lacking)
    check(paced_seconds(node) > waited and logged(node, PACING), name)
    check(not is_granted(rival), name)
    check(get(f"{C}/{name}") == DATA, name)
same([logged(node, "releasing its locks") for node in (1, 2, 3)], [0, 0, 0])

# Writers are not held to this rate, so the node falls ever further behind while it applies entries.
ctl("slow", 2, 3)
writer = Worker(rewrites, f"{A}/busy")
eventually(lambda: is_granted(rival), "the node keeps its lock")
writer.finish()
ctl("heal")
ctl("wait", 3)
fails(errno.EIO, os.write, holder, b"late")
with contextlib.suppress(OSError):
    os.close(holder)
os.close(rival)

eventually(lambda: logged(1, "node 3: no longer pacing") == logged(1, PACING))
subprocess.run(["umount", "-i", "-n", "-c", "-f", "-l", C], check=True)
eventually(lambda: b"detached" in does(3, "show", "mounts"))
ctl("slow", 20, 3)
before = logged(1, PACING)
in_pieces(MIB)(1, "unread")
same(logged(1, PACING), before)
ctl("heal")
