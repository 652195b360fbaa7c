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

"""nearest.py: a repair and a join fetch from the near peers, and from a distant or slow one only if
those fail."""

# setup: [ "$(uname -s)" = Linux ] || skip "needs Linux"
# cluster_up 5 -f 2 -j home
# setup: grep -q '^net=netns' "$CLUSTER/cluster" || skip "no network namespaces"
# time limit: 3 * LIMIT

import os
import re

from disks import db
from files import does
from nodes import CLUSTER, A, check, eventually, get, put, same
from restarts import ctl, make_leader

REMOTE = 3
DATA = os.urandom(32 << 20)


def sent_by_remote():
    pid = get(f"{CLUSTER}/n{REMOTE}/pid").decode().strip()
    counters = re.search(rb"eth0:(.*)", get(f"/proc/{pid}/net/dev"))[1].split()
    return int(counters[8])


def remote_share(action, *args):
    """The part of DATA that the remote node has sent during the action."""
    before = sent_by_remote()
    action(*args)
    return (sent_by_remote() - before) / len(DATA)


def join(node):
    does(node, "join", "-l", does(1, "token").decode().strip())
    ctl("wait", node)
    same(get(f"{CLUSTER}/n{node}/mnt/data") == DATA, True)


def backing(node):
    ino = os.stat(f"{A}/data").st_ino
    return f"{db(node)}/data/{ino % 256:02x}/{ino:x}"


def repair(node):
    eventually(lambda: get(backing(node)) == DATA)
    put(backing(node), b"x" * len(DATA))
    same(does(node, "get", "/data") == DATA, True)
    eventually(lambda: get(backing(node)) == DATA)


ctl("start", 3, 4, 5)
ctl("far", 40, REMOTE)
make_leader(1)
put(f"{A}/data", DATA)
join(REMOTE)
for action, node in (repair, 2), (join, 4):
    share = remote_share(action, node)
    check(share < 0.02, "a distant peer", action.__name__, share)

# Only the distant node has an intact copy.
for node in 1, 4:
    put(backing(node), b"x" * len(DATA))
check(remote_share(repair, 2) >= 1, "not repaired from the distant peer")
for node in 1, 4:
    same(does(node, "get", "/data") == DATA, True)
    eventually(lambda node=node: get(backing(node)) == DATA)

# A thin link has short round trips, so it gets some of the first requests.
ctl("heal")
ctl("slow", 8, REMOTE)
share = remote_share(join, 5)
check(share < 0.25, "a thin link", share)
