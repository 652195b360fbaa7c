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

"""showcluster.py: dfsctl show cluster, from a node in no cluster to a half-finished upgrade."""

# cluster_up 3 -f 2

import json
import os
import re
import shutil
import time
from pathlib import Path

import services
from advice import advice, refusal, remedy
from files import attempt, does
from lockers import BIN, TOP, ctl
from nodes import CLUSTER, eventually, same, skip

OLD = os.path.abspath(os.environ.get("OLD") or f"{TOP}/target/before")
RELEASE = does(1, "-V").decode().split()[1]
BEGAN = int(time.time())
DATE = r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\dZ"
UNKNOWN = {"release": None, "scrubbed": None, "last_scrub": None}

if not os.path.exists(f"{OLD}/dfsd"):
    skip("the last release is not built: sh regress/before")


def report(node):
    return json.loads(does(node, "-j", "show", "cluster"))


def rows(node):
    return {row["id"]: row for row in report(node)["nodes"]}


def shows(node, *patterns):
    """Waits until each line of the text matches its pattern, but for the alignment."""

    def matches():
        text = attempt(node, "show", "cluster").stdout.decode()
        lines[:] = [" ".join(line.split()) for line in text.splitlines()]
        return len(lines) == len(patterns) and all(map(re.fullmatch, patterns, lines))

    lines = []
    eventually(matches, lines, patterns)


def start(node, programs=BIN):
    os.environ["BIN"] = programs
    ctl("start", node)
    eventually(lambda: attempt(node, "show", "log").returncode == 0)
    os.environ["BIN"] = BIN


def configure(node, *lines):
    """Stops the node, and replaces its name and scrub statements."""
    ctl("stop", node)
    conf = Path(f"{CLUSTER}/n{node}/conf")
    kept = re.sub(r"(?m)^(name|scrub) .*\n", "", conf.read_text())
    conf.write_text("".join(f"{line}\n" for line in (f"name web{node}", *lines)) + kept)


HEADINGS = "Node Name Release Scrubbed State"

# A node in no cluster has nothing to scrub.
ctl("start", 3)
configure(3)
conf = Path(f"{CLUSTER}/n3/conf")
conf.write_text(re.sub(r"(?ms)^mount.*", "", conf.read_text()))
start(3)
shows(3, "in no cluster", HEADINGS, f"- web3 {RELEASE} none this node")
own = {"id": 0, "name": "web3", "reporting": True, "release": RELEASE, "scrubbed": False, "last_scrub": None}
same(report(3), {"cluster": "", "member": False, "nodes": [own]})

# Two nodes and a witness.
for node in 1, 2:
    configure(node, "scrub 8M every 1s")
    start(node)
ctl("wait", 1, 2)
does(3, "join", "-w", does(1, "token").decode().strip())
shows(
    3,
    "cluster demo",
    HEADINGS,
    f"1 web1 {RELEASE} {DATE} up",
    f"2 web2 {RELEASE} {DATE} up",
    f"3 web3 {RELEASE} {DATE} this node",
)
eventually(lambda: all(BEGAN <= row["last_scrub"] <= time.time() for row in rows(1).values()))
same(does(1, "show", "c").split()[:2], [b"cluster", b"demo"])

# The time survives a crash, and needs no quorum.  Nothing is claimed of a node that is down.
earlier = rows(1)[1]["last_scrub"]
configure(1, "scrub 0")
start(1)
eventually(lambda: rows(1)[1]["last_scrub"] >= earlier)
last = rows(1)[1]["last_scrub"]
ctl("kill", 1, 2, 3)
start(1)
shows(1, "cluster demo", HEADINGS, f"1 web1 {RELEASE} {DATE} this node", "2 web2 - - down", "3 web3 - - down")
same(rows(1)[1]["last_scrub"], last)
same(rows(1)[2], {"id": 2, "name": "web2", "reporting": False, **UNKNOWN})

# A node that has left does not list its former peers.
start(2)
start(3)
ctl("wait", 1, 2)
does(3, "leave")
ctl("stop", 3)
start(3)
shows(3, "cluster demo, this node is not a member", HEADINGS, f"3 web3 {RELEASE} {DATE} this node")
same(report(3)["member"], False)

# A cluster of the last release, in which one node is upgraded.
for node in 1, 2:
    configure(node, "scrub 0")
    shutil.rmtree(f"{CLUSTER}/n{node}/db")
    start(node, OLD)


def old(node, *words):
    os.environ["BIN"] = OLD
    try:
        return does(node, *words).decode().strip()
    finally:
        os.environ["BIN"] = BIN


old(1, "init", "prod")
old(2, "join", old(1, "token"))
old_release = old(1, "-V").split()[1]
ctl("stop", 1)
start(1)
shows(
    1,
    "cluster prod, mixed releases",
    HEADINGS,
    f"1 web1 {RELEASE} none this node",
    f"2 web2 {old_release} none up",
)
same(rows(1)[2], {**own, "id": 2, "name": "web2", "release": old_release})
same(old(2, "show", "cluster").splitlines()[0], "cluster prod, mixed releases")

# A service waits for the end of the upgrade.
does(1, "txn", data=b"mkdir /db\ncommit\n")
services.configure(1, services.block(1))
remedy(1, "service", "upgrade all nodes: see dfsctl show cluster")
advice(refusal(1, "drain", 1), "services need this release on all nodes: see dfsctl show cluster")
ctl("stop", 2)
shows(1, "cluster prod", HEADINGS, f"1 web1 {RELEASE} none this node", "2 web2 - - down")
start(2)
services.shows(2, state="running", node=1)
shows(1, "cluster prod", HEADINGS, f"1 web1 {RELEASE} none this node", f"2 web2 {RELEASE} none up")
