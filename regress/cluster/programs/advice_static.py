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

"""Follows the advice for members that dfsd.conf lists."""

# cluster_up 3 -f 0

import os

from advice import STORED, advice, empty, fill, healthy, refusal, remedy
from files import attempt, does
from machines import (
    PORT,
    address,
    configure,
    log,
    needs_namespaces,
    peers,
    renew,
    token,
)
from nodes import CLUSTER, eventually, put, same
from restarts import ctl, edit_conf, logged

STATIC = ["cluster", "node", "peer"]


def peer(node):
    return f"peer {address(node)} port {PORT} {{ id {node} }}"


def make_static(*nodes):
    """Stops and empties the nodes, and configures them as a new cluster."""
    STORED.clear()
    secret = os.urandom(32).hex().encode()
    for node in nodes:
        empty(node)
        configure(node, 'cluster "prod"', f"node {node}", *map(peer, nodes), without=STATIC)
        os.chmod(f"{CLUSTER}/n{node}/conf", 0o600)
        put(f"{CLUSTER}/n{node}/dfsd.key", secret, mode=0o600)


needs_namespaces()
ctl("start", 1, 2, 3)
make_static(1, 2, 3)
ctl("start", 1, 2, 3)
healthy(1, 2, 3)

print("a new disk")
empty(3)
does(1, "replace", "3")
eventually(lambda: logged(1, "ready for") + logged(2, "ready for"), "not in the log")
(replaced,) = advice(
    log(1) + log(2),
    "node {}: ready for replacement: if it has lost its disk, start it with an empty data directory",
)
ctl("start", replaced)
healthy(1, 2, 3)

print("an outdated peer statement")
wrong = peer(3).replace(str(PORT), str(PORT + 1))
for node in (1, 2, 3):
    edit_conf(node, peer(3), wrong)
does(3, "restart")
remedy(1, "address", "correct its peer statement on every node, and run dfsctl restart there", of=3)
for node in (1, 2, 3):
    edit_conf(node, wrong, peer(3))
    does(node, "restart")
healthy(1, 2, 3)

print("a successor that joins with a token")
empty(3)
done = attempt(1, "token", "3")
(lost,) = advice(
    done.stderr,
    "node {}: was a static member: remove its peer statement on all nodes, "
    "and cluster, node and peer from the dfsd.conf of its successor",
)
for node in (1, 2):
    edit_conf(node, peer(lost), "")
configure(3, without=STATIC)
ctl("start", 3)
does(3, "join", "-", data=done.stdout)
healthy(1, 2, 3)
for node in (1, 2):
    does(node, "restart")
healthy(1, 2, 3)

print("a single node that is to get company")
make_static(1)
configure(1, f"listen on 0.0.0.0 port {PORT}", without=["listen"])
configure(2, without=STATIC)
renew(2, 3)
ctl("start", 1)
ctl("wait", 1)
eventually(lambda: peers(1)[0]["member"], "the member table lacks the address of the node")
fill(1)
advice(
    refusal(1, "token"),
    "remove cluster, node and peer from dfsd.conf first, and run dfsctl restart",
)
configure(1, without=STATIC)
same(does(1, "restart"), b"ok\n")
for node in (2, 3):
    does(node, "join", token(1))
healthy(1, 2, 3)
