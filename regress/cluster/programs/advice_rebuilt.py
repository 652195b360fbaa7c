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

# cluster_up 4 -f 3 -j prod

"""A node returns with an empty disk.  Its health is not OK, even after a mistaken init, and the
remedies on either side lead back to one cluster."""

import json
import os

from advice import advice, empty, fill, healthy, problems, remedy, shell
from files import attempt, does
from nodes import CLUSTER, check, eventually, get, put, same
from restarts import ctl

JOIN = "run dfsctl token {} on a member, and dfsctl join with that token here"


def rebuild(machine):
    empty(machine)
    ctl("start", machine)


def id_of(machine):
    return json.loads(attempt(machine, "-j", "show", "summary").stdout)["node"]


def join(machine, member, old_id):
    token = shell(member, f"dfsctl token {old_id}").strip()
    shell(machine, f"dfsctl join {token}")


def remedies(machine):
    return " ".join(problem["remedy"] for problem in problems(machine))


fill(1)

# The emptied node knows that it is expected.
rebuild(1)
lost, steps = remedy(
    1,
    "member",
    "do not use dfsctl init; check that the data disk is mounted; "
    "if the data of node {} is lost, {}",
)
same(lost, "1")
status = attempt(1, "status").stdout.decode()
check("as node 1 of cluster prod" in status and "dfsctl init" not in status, status)
(old_id,) = advice(steps, "run dfsctl token {} on a member, and dfsctl join with that token here")
join(1, 2, old_id)
healthy(1, 2, 3)

# The peers lead to the same steps.
old_id = id_of(2)
rebuild(2)
remedy(1, "refused", "run dfsctl health on it", old_id)
(named,) = remedy(
    1, "refused", "if its data is lost, run dfsctl token {} on another node, and let it join"
)
join(2, 1, named)
healthy(1, 2, 3)

# A mistaken init succeeds as ever, but the very next health is critical.
for name in ("prod", "other"):
    old_id = id_of(1)
    rebuild(1)
    done = attempt(1, "init", name, ctl("addr", 1).strip())
    same((done.returncode, done.stderr), (0, b""))
    same(attempt(1, "health").returncode, 2)
    ctl("wait", 1)
    put(f"{CLUSTER}/n1/mnt/{name}", b"mail")
    steps, otherwise = remedy(
        1,
        "expected",
        "if it belongs there, stop its services, save their new files, "
        'follow "Emptying a node" in dfs-repair(7), then {}; {}',
    )
    (removed,) = advice(otherwise, "if it does not belong there, run dfsctl remove {} on the caller")
    same(removed, str(old_id))
    same(attempt(1, "status").returncode, 0)
    saved = get(f"{CLUSTER}/n1/mnt/{name}")
    if name == "other":
        # With a peer of its own, the node is not told to empty itself.
        ctl("start", 4)
        does(4, "join", "-l", does(1, "token").strip())
        remedy(1, "expected", "run dfsctl health on the caller; {}")
        check("Emptying" not in remedies(1), problems(1))
        shell(2, f"dfsctl remove {removed}")
        eventually(lambda: attempt(1, "health").returncode == 0, "still expected")
        ctl("stop", 4)
    rebuild(1)
    join(1, 2, *advice(steps, JOIN))
    put(f"{CLUSTER}/n1/mnt/{name}", saved)
    healthy(1, 2, 3)

# A plain join leaves the old ID behind.  Stopping that machine would now end the quorum.
old_id = id_of(3)
rebuild(3)
does(3, "join", does(1, "token").strip())
for machine in (1, 3):
    remedy(machine, "refused", "if it has moved, start it and run dfsctl address {} ADDRESS", old_id)
    (removed,) = remedy(machine, "refused", "if it is lost for good, run dfsctl remove {}", old_id)
    check("stop" not in remedies(machine) and "token" not in remedies(machine), problems(machine))
shell(3, f"dfsctl remove {removed}")
healthy(1, 2, 3)

# With a second node down, nothing advises giving up a node until that one is back.
old_id = id_of(3)
ctl("stop", 2)
rebuild(3)
remedy(1, "refused", "run dfsctl health on it", old_id)
remedy(1, "down", "start dfsd on it, or repair the network")
check("dfsctl token" not in remedies(1) and "dfsctl remove" not in remedies(1), problems(1))
remedy(2, "down", "start dfsd")
ctl("start", 2)
join(3, 1, *remedy(1, "refused", "if its data is lost, run dfsctl token {} on another node, and let it join"))
healthy(1, 2, 3)

# The disk was only not mounted.
ctl("stop", 3)
os.rename(f"{CLUSTER}/n3/db", f"{CLUSTER}/disk")
ctl("start", 3)
remedy(3, "member", "do not use dfsctl init; check that the data disk is mounted; if the data of node {} is lost, {}")
empty(3)
os.rename(f"{CLUSTER}/disk", f"{CLUSTER}/n3/db")
ctl("start", 3)
healthy(1, 2, 3)
