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

# setup: [ "$(uname -s)" = Linux ] || skip "needs Linux"
# cluster_up 3
# setup: mount_more 1 "$CLUSTER/n1/a subtree" 'subtree "/store"'
# setup: mount_more 1 "$CLUSTER/n1/local" "local lock yes"
"""Linux keeps a lock on a directory local to its mount, so health names a directory on which two
mounts hold conflicting locks, and no other."""

import os

from advice import problems, remedy
from files import does
from lockers import Locker, end_all
from nodes import CLUSTER, A, B, C, eventually, same

SUBTREE, LOCAL = f"{CLUSTER}/n1/a subtree", f"{CLUSTER}/n1/local"


def hold(path, how="ex"):
    holder = Locker(path, os.O_RDONLY)
    holder.must("flock", how)
    return holder


def must_report(*texts):
    for node in 1, 3:
        same([problem["text"] for problem in problems(node) if problem["kind"] == "lock"], list(texts), node)


def held_on(places, path):
    return f"lock: held on {places} at once, since Linux keeps it local: {path}"


eventually(lambda: b"version" not in does(1, "status").splitlines()[0])
for name in "store", "readers", "alone", "local", "unlocked":
    os.makedirs(f"{A}/{name}", exist_ok=True)
eventually(lambda: os.path.isdir(SUBTREE))

for mount in A, B:
    hold(f"{mount}/readers", "sh")
hold(f"{A}/alone")
Locker(f"{B}/alone", os.O_RDONLY)
Locker(f"{A}/alone", os.O_RDONLY).ask("flock", "ex", True)
hold(f"{LOCAL}/local")
hold(f"{B}/local")
hold(f"{A}/unlocked").must("flock", "un")
hold(f"{B}/unlocked")
hold(f"{A}/store")
must_report()

second, third = hold(f"{B}/store"), hold(f"{C}/store", "sh")
must_report(held_on("node 1, node 2, node 3", "/store"))
remedy(3, "lock", "stop the programs that lock it, and check their data; then run them on one mount, or under dfsctl lock")
for holder in second, third:
    holder.leave()
must_report()

# The root of a subtree mount has another inode number there.
hold(SUBTREE)
must_report(held_on(f"node 1 ({SUBTREE}, {A})", "/store"))
end_all()
must_report()
