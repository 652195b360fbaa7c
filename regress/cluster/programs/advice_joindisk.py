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

"""Follows the advice for a node whose disk is too small for a join, or for its log."""

# cluster_up 3 -f 0

import os
import subprocess

from advice import advice, fill, healthy, refusal, shell
from files import attempt, does
from machines import (
    add_disk,
    configure,
    data,
    form,
    needs_namespaces,
    resize,
    token,
    warnings,
)
from nodes import CLUSTER, eventually, put
from restarts import ctl

LARGE = 2048
# Megabytes in the three segments that a node creates for its log.
SEGMENTS = 192


def used(node):
    disk = os.statvfs(data(node))
    return (disk.f_blocks - disk.f_bfree) * disk.f_frsize >> 20


def leave_free(node, megabytes):
    def has_segments():
        return used(node) >= SEGMENTS and not os.path.exists(f"{data(node)}/wal/new")

    eventually(has_segments, "no log segments")
    resize(node, used(node) + megabytes)


def new_disk(node):
    ctl("stop", node)
    subprocess.run(["umount", data(node)], check=True)
    add_disk(node, LARGE)
    ctl("start", node)


def stalled_join(node):
    """Returns the ID with which to give the join up."""
    leave_free(node, 30)
    *_, way_out = advice(
        refusal(node, "join", "-f", token(1)), "node {}: {}: make room and the join continues{}"
    )
    return advice(way_out, "; to give it up, stop dfsd and run dfsctl remove {} on another node")[0]


def shrinks(printed):
    advice(
        printed,
        "this disk shrinks the file system from {} MB to {} MB on all nodes: "
        "enlarge it, or use dfsctl leave",
    )


needs_namespaces()
for node in (1, 2, 3):
    add_disk(node, LARGE)
ctl("start", 1, 2, 3)
form(1)
fill(1, 48 << 20)

print("too small, and then the smallest")
second = token(1)
leave_free(2, 40)
_, needed, _ = advice(
    refusal(2, "join", second),
    "{}: disk too small: needs {} MB, has {} MB available: enlarge it and join with the same token",
)
leave_free(2, 2 * int(needed))
shrinks(warnings(2, "join", second))
shell(2, "dfsctl leave")
healthy(1)
new_disk(2)
resize(2, 600)
shrinks(warnings(2, "join", token(1)))
resize(2, LARGE)

print("full during the copy")
given_up = stalled_join(3)
ctl("stop", 3)
shell(1, f"dfsctl remove {given_up}")
healthy(1, 2, allowed=["redundancy"])
new_disk(3)
stalled_join(3)
resize(3, LARGE)
healthy(1, 2, 3)

print("no room for the log")
# Once node 3 is presumed dead, its disk does not limit the writes that it will have to log.
ctl("stop", 3)
for _ in range(2 * SEGMENTS // 16):
    put(f"{CLUSTER}/n1/mnt/churn", b"x" * (16 << 20))
resize(3, used(3) + 8)
ctl("start", 3)
eventually(lambda: b"segment" in attempt(3, "status").stdout, "the log has room")
advice(attempt(3, "status").stdout, "log: no room for a segment: free disk space")
resize(3, LARGE)
healthy(1, 2, 3)

print("a witness")
does(3, "leave")
configure(3, without=["mount"])
new_disk(3)
advice(
    refusal(3, "join", "-w", token(1)),
    "a witness needs {} MB free for the log, and has {} MB: "
    'enlarge the disk, or set the same lower "log limit" on all nodes and run dfsctl reload',
)
for node in (1, 2, 3):
    configure(node, "log limit 256M")
    does(node, "reload")
does(3, "join", "-w", token(1))
healthy(1, 2, witnesses=[3])
