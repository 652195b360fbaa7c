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

"""Follows the advice of leave, remove and token, also with a witness and during a resync."""

# cluster_up 3 -f 0 -g 'log limit 256M'

import subprocess

from advice import advice, fill, healthy, refusal, shell
from files import attempt, does
from machines import (
    add_mount,
    await_down,
    configure,
    data,
    form,
    log,
    needs_namespaces,
    node_id,
    renew,
    token,
)
from nodes import check, eventually, put
from restarts import ctl, logged


def slow_resync(node):
    """Starts a stopped node in a resync that lasts until "ctl heal"."""
    fill(1, 32 << 20)
    put(f"{data(node)}/resync", b"begun\n")
    ctl("slow", 2, node)
    ctl("start", node)
    eventually(lambda: b"resync: copying" in attempt(node, "status").stdout, "no resync")


def lacks_majority(printed):
    advice(
        printed,
        "the other voters would have no majority, or no file data: "
        "start them and wait for any resync; remove those that are lost",
    )


needs_namespaces()
ctl("start", 1, 2, 3)
form(1)

print("a witness")
advice(
    refusal(3, "join", "-w", token(1)),
    "a witness has no file data to mount: remove the mounts from dfsd.conf, and run dfsctl reload",
)
configure(3, without=["mount"])
does(3, "reload")
does(3, "join", "-w", token(1))
advice(refusal(3, "ls", "/"), "this node is a witness, which stores no files: use another node")
does(1, "ls", "/")
ctl("stop", 3)
add_mount(3)
try:
    ctl("start", 3)
except subprocess.CalledProcessError:
    pass
advice(log(3), "{}: a witness has no file data to mount: remove the mounts from dfsd.conf")
configure(3, without=["mount"])
ctl("start", 3)
ctl("wait", 1)

print("the only copy cannot leave")
does(2, "join", "-l", token(1))
advice(refusal(1, "leave"), "no other voter stores file data: promote or add one first")
does(1, "promote", node_id(2))
ctl("stop", 2)
await_down(1, 1)
lacks_majority(refusal(1, "leave"))
ctl("start", 2)
healthy(1, 2, witnesses=[3])
does(1, "leave")
healthy(2, witnesses=[3], allowed=["redundancy", "copies"])

print("a wrong ID")
advice(
    refusal(2, "remove", node_id(3)),
    "only a node that is down can be removed: check the ID with dfsctl status",
)
does(2, "status")
advice(refusal(2, "token", node_id(3)), "{}; to add a node, use dfsctl token without an ID")
renew(1)
does(1, "join", token(2))

print("a leave while another node is lost")
witness = node_id(3)
add_mount(3)
renew(3)
await_down(1, 1)
lacks_majority(refusal(1, "leave"))
does(1, "remove", witness)
does(1, "leave")
renew(1)
for node in (1, 3):
    does(node, "join", token(2))
healthy(1, 2, 3)

print("no quorum")
third = node_id(3)
ctl("stop", 2, 3)
await_down(1, 2)
printed = refusal(1, "token", third)
advice(
    printed,
    "{}: start the missing nodes or repair the network; "
    'if they have moved, see "Changing an address" in dfs-guide(7); '
    'if they are lost, see "Loss of quorum" in dfs-repair(7)',
)
check("without an ID" not in printed, "a lost node would keep its vote")
ctl("start", 2)
ctl("wait", 1, 2)

print("a resync of a node that the quorum needs")
slow_resync(3)
ctl("stop", 2)
await_down(3, 1)
check("stop dfsd" not in refusal(3, "leave"), "the advice would end the quorum")
advice(refusal(3, "leave"), "resync in progress: try again when it is complete")
advice(refusal(3, "rekey"), "resync in progress: try again when it is complete")
completed = logged(3, "resync: complete")
ctl("heal")
eventually(lambda: logged(3, "resync: complete") > completed, "the resync does not end")
ctl("wait", 1, 3)
does(3, "rekey")
ctl("start", 2)
healthy(1, 2, 3)

print("a resync that is given up")
ctl("stop", 3)
slow_resync(3)
await_down(3, 0)
(given_up,) = advice(
    refusal(3, "leave"),
    "resync in progress: wait; if it cannot finish, stop dfsd and run dfsctl remove {} "
    "on another node",
)
ctl("stop", 3)
ctl("heal")
shell(1, f"dfsctl remove {given_up}")
healthy(1, 2, allowed=["redundancy"])
