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

"""Follows the advice of recover, which must lead to the newest copy."""

# cluster_up 4 -f 0 -g 'log limit 256M'

import os
import signal
import subprocess

from advice import advice, fill, healthy, refusal
from files import attempt, command, does
from machines import add_mount, await_down, configure, form, renew, token
from nodes import check, eventually, same
from restarts import ctl, pids

NAME = b"prod\n"


def newer_node():
    """The node to which recover on node 1 refers, once that node has replied."""
    eventually(lambda: "did not reply" not in refusal(1, "recover", data=NAME), "no reply")
    return advice(refusal(1, "recover", data=NAME), "node {} has a newer log: recover there")[0]


ctl("start", 1, 2, 3, 4)
configure(3, without=["mount"])
does(3, "reload")
form(1, 2)
does(3, "join", "-w", token(1))
does(4, "join", "-l", token(1))

# Node 2 is lost.  Only the learner has its last file.
ctl("stop", 1)
ctl("wait", 2)
fill(2)
fill(4)
ctl("stop", 2)
advice(refusal(3, "recover", data=NAME), "a witness has no file data: recover on another node")
ctl("stop", 3)
ctl("start", 1)
await_down(1, 2)
newer = newer_node()

# Once the learner counts as down, a recovery would discard that file.
(raftd,) = pids(newer, "raftd")
pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
with subprocess.Popen(command(1, "recover"), **pipes) as asking:
    # The status precedes the question.
    asking.stdout.readline()
    os.kill(raftd, signal.SIGSTOP)
    _, printed = asking.communicate(NAME)
advice(
    printed,
    "node {} may have a newer log, and did not reply: "
    "try again once dfsctl status shows it as up, or if it is lost",
)
ctl("resume", newer)
await_down(1, 2)
same(newer_node(), newer)
does(newer, "recover", data=NAME)
ctl("wait", newer)

# The old node learns that it was removed.
eventually(lambda: b"removed" in attempt(1, "status").stdout, "not expelled")
check("removed from the cluster" in refusal(1, "remove", 2), "told to start the lost nodes")
advice(
    refusal(1, "recover", data=NAME),
    "node {}: reports that this node is no member any more: "
    "stop dfsd, move its data directory away, and join as a new node",
)
add_mount(3)
renew(1, 3)
for node in (1, 3):
    does(node, "join", token(newer))
healthy(1, 3, 4)
