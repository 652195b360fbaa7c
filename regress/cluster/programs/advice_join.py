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

"""Follows the advice of a join that meets a wrong address, a firewall or a refusal."""

# cluster_up 3 -f 0

import os
import subprocess

from advice import advice, empty, fill, healthy, refusal, shell
from files import command, does
from machines import (
    PORT,
    address,
    await_down,
    configure,
    data,
    firewall,
    form,
    listen,
    log,
    needs_namespaces,
    renew,
    token,
)
from nodes import check, eventually
from restarts import ctl, logged


def altered(text, old, new):
    """The token with other bytes, and with their CRC-32C."""
    body = bytes.fromhex(text)[:-4].replace(old, new)
    crc = 0xFFFFFFFF
    for byte in body:
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ 0x82F63B78 * (crc & 1)
    return (body + (crc ^ 0xFFFFFFFF).to_bytes(4, "little")).hex()


def listen_on_ipv6(node, printed):
    advice(printed, 'set "listen on ::" in dfsd.conf, and run dfsctl restart')
    listen(node, "::")


needs_namespaces()
ctl("start", 1, 2, 3)

print("IPv6")
for node in (1, 2):
    ctl("exec", node, "ip", "addr", "add", f"fd00::{node}/64", "dev", "eth0", "nodad")
    listen(node, "0.0.0.0")
listen_on_ipv6(1, refusal(1, "init", "prod", "fd00::1"))
does(1, "init", "prod", "fd00::1")
fill(1)
listen_on_ipv6(2, refusal(2, "join", token(1)))
does(2, "join", token(1))
healthy(1, 2, allowed=["redundancy"])
renew(1, 2)

print("a first node on the loopback address")
listen(1, "127.0.0.1")
form(1)
advice(
    refusal(2, "join", token(1)),
    ': if the issuer is another machine, correct its "listen on", '
    "run dfsctl restart and dfsctl address there, and make a new token",
)
listen(1, address(1))
ctl("wait", 1)
shell(1, f"dfsctl address 1 {address(1)}")
second = token(1)

print("an issuer that is stopped, or behind a firewall")
ctl("stop", 1)
advice(
    refusal(2, "join", second),
    ": start the node that made the token, or allow that TCP port between all nodes",
)
ctl("start", 1)
ctl("wait", 1)
firewall(1, "-A")
# The first of two joins waits for its connection.
joins = [subprocess.Popen(command(2, "join", second), stderr=subprocess.PIPE) for _ in range(2)]
printed = b"".join(join.communicate()[1] for join in joins)
advice(printed, "another such command is running: try again later")
advice(printed, ": start the node that made the token, or allow that TCP port between all nodes")
firewall(1, "-D")

print("a new node behind a firewall")
firewall(2, "-A")
advice(refusal(2, "join", second), "allow that TCP port between all nodes")
firewall(2, "-D")

print("a machine from the image of a member")
ctl("stop", 2, 3)
empty(3)
subprocess.run(["cp", "-Rp", data(2), data(3)], check=True)
ctl("start", 2, 3)
does(2, "join", second)
third = token(1)
advice(
    refusal(3, "join", third),
    "a member has or had this data directory: stop dfsd, move it away, and start dfsd",
)
renew(3)

print("tokens that the issuer does not know")
advice(
    refusal(3, "join", altered(third, bytes.fromhex(third)[:16], os.urandom(16))),
    "token: unknown or expired: make a new one with dfsctl token",
)
foreign = altered(third, b"prod", b"test")
advice(
    refusal(3, "join", foreign),
    "refused: run dfsctl log verbose there, try again, and see its log",
)
does(1, "log", "verbose")
before = len(log(1))
refusal(3, "join", foreign)
eventually(lambda: address(3).encode() in log(1)[before:], "no reason in the log")

print("no node ID is left")
os.chmod(f"{os.path.dirname(data(1))}/conf", 0o600)
peers = ((1, address(1)), (65535, "127.0.0.2"))
statements = (f"peer {ip} port {PORT} {{ id {node} }}" for node, ip in peers)
configure(1, 'cluster "prod"', "node 1", *statements)
does(1, "restart")
ctl("wait", 1, 2)
advice(refusal(3, "join", third), "join failed: see the log of the node that made the token")
check(logged(1, "join: no node ID is left"), "no reason in the log")
configure(1, without=["cluster", "node", "peer"])
does(1, "restart")
ctl("wait", 1, 2)

print("no quorum")
ctl("stop", 2)
await_down(1, 1)
advice(
    refusal(3, "join", third),
    "cluster: no quorum, or timed out: run dfsctl health on a member, and try again",
)
refusal(1, "health")
ctl("start", 2)
ctl("wait", 1, 2)

print("a new node on the loopback address")
listen(3, "127.0.0.1")
advice(
    refusal(3, "join", third),
    "{}: is a loopback address, and there are members on other machines: "
    "use one that they can reach",
)
listen(3, address(3))
does(3, "join", third)
healthy(1, 2, 3)
