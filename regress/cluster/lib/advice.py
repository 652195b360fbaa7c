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

"""advice.py: follows the advice that dfsd prints, for programs that nodes.py runs.

A test of advice stores files with fill(), brings a fault about, reads the advice with advice() or
remedy(), does what the text says with the operands from the text, and ends with healthy().

advice() and remedy() take each message exactly as its string literal stands in the Rust source, but
with {} for every placeholder.  regress/advice/check finds these calls, so the messages must be
string literals here too.
"""

import json
import os
import re
import subprocess

from files import attempt
from nodes import CLUSTER, check, eventually, get, put, same
from restarts import ctl

# What fill() has stored, by path below the root.
STORED = {}


def advice(printed, message):
    """Checks that the printed text has the message; returns the values of its placeholders."""
    if isinstance(printed, bytes):
        printed = printed.decode(errors="replace")
    pattern = "(.*?)".join(map(re.escape, message.split("{}")))
    found = re.search(pattern + ("$" if message.endswith("{}") else ""), printed, re.MULTILINE)
    check(found, "no such advice", message, printed)
    return found.groups()


def refusal(node, *words, data=b""):
    """The error message of a dfsctl command, which must fail."""
    done = attempt(node, *map(str, words), data=data)
    check(done.returncode != 0, "succeeded", words, done)
    return done.stderr.decode(errors="replace")


def problems(node):
    """The problems that health lists on the node."""
    return json.loads(attempt(node, "-j", "health").stdout)["problems"]


def remedy(node, kind, message, of=None):
    """Waits until health on the node has a problem of this kind, on node `of` if that is given,
    whose remedy has the message.  Returns the values of its placeholders."""
    seen = []
    found = []

    def is_reported():
        seen[:] = problems(node)
        for problem in seen:
            if problem["kind"] == kind and of in (None, problem["node"]):
                try:
                    found.append(advice(problem["remedy"], message))
                except AssertionError:
                    continue
        return found

    eventually(is_reported, kind, message, seen)
    return found[0]


def shell(node, command, data=b""):
    """Runs a printed command as root would type it on the node; returns its output."""
    tools = "".join(
        f'{tool}() {{ "$BIN/{tool}" -s "$SOCKET" "$@"; }}\n' for tool in ("dfsctl", "mount_dfs")
    )
    env = {**os.environ, "SOCKET": f"{CLUSTER}/n{node}/dfsd.sock"}
    done = subprocess.run(
        ["sh", "-ec", tools + command], input=data, env=env, capture_output=True, check=False
    )
    same(done.returncode, 0, command, done.stderr)
    return done.stdout.decode(errors="replace")


def empty(node):
    """Follows "Emptying a node" in dfs-repair(7) as far as the data directory goes."""
    ctl("stop", node)
    directory = f"{CLUSTER}/n{node}/db"
    os.rename(directory, f"{directory}.{os.urandom(4).hex()}")


def fill(node, size=20_000):
    """Stores one more file through the node's mount, which healthy() then expects everywhere."""
    name = f"stored.{len(STORED)}"
    contents = os.urandom(size)
    put(f"{CLUSTER}/n{node}/mnt/{name}", contents)
    STORED[name] = contents
    return name


def healthy(*nodes, witnesses=(), allowed=()):
    """Waits until exactly these nodes form a cluster without a warning, apart from the allowed
    kinds.  Each of them must then accept a change, and have all files of fill()."""
    members = (*nodes, *witnesses)
    seen = {}

    def is_healthy(node):
        seen.update(json.loads(attempt(node, "-j", "health").stdout))
        faults = (p for p in seen["problems"] if p["severity"] != "notice")
        reporting = [member["reporting"] for member in seen["nodes"]]
        return reporting == [True] * len(members) and all(p["kind"] in allowed for p in faults)

    for node in members:
        eventually(lambda node=node: is_healthy(node), "not healthy", node, seen)
    ctl("wait", *nodes)
    for node in nodes:
        fill(node, 10)
    for node in nodes:
        for name, contents in STORED.items():
            check(get(f"{CLUSTER}/n{node}/mnt/{name}") == contents, "changed", node, name)
