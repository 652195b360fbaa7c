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

"""Follows the advice about the addresses of members, and about a machine with two IDs."""

# cluster_up 3 -f 0

import os
import re
import signal
import subprocess

from advice import advice, healthy, refusal, remedy, shell
from files import attempt, command, does
from machines import (
    PORT,
    address,
    await_down,
    configure,
    firewall,
    form,
    needs_namespaces,
    renew,
    token,
    warnings,
)
from nodes import CLUSTER, check, eventually, get, put, same
from restarts import ctl, pids

# The most file commands that raftd serves at a time.
FILE_COMMANDS = 128


def also_of(printed):
    """The ID of the member that is down, and the advice for the case that it has moved."""
    *_, lost, moved = advice(
        printed,
        "{}: is also the address of node {}, which is down: "
        "if it is lost, run dfsctl remove {}; if it has moved, {}",
    )
    return lost, moved


needs_namespaces()
ctl("start", 1, 2, 3)
for node in (1, 2, 3):
    configure(node, f"name web{node}")
    does(node, "reload")
form(1, 2, 3)

print("a wrong address")
advice(
    refusal(1, "address", 3, address(2)),
    "{}: is the address of node {}: use another address or port",
)
does(1, "address", "3", address(3), str(PORT + 1))
shell(1, "dfsctl address {} {} {}".format(*remedy(1, "address", "run dfsctl address {} {} {}")))
healthy(1, 2, 3)

print("a firewall that spares the present connections")
firewall(3, "-A", "--syn")
(port,) = remedy(1, "address", "allow TCP port {} between all nodes in the firewall")
same(int(port), PORT)
firewall(3, "-D", "--syn")
healthy(1, 2, 3)

print("a new disk, init by mistake, and a join under a new ID")
renew(3)
does(3, "init", "prod")
check("of its own" in refusal(3, "join", token(1)), "a second cluster has joined")
renew(3)
lost, _ = also_of(warnings(3, "join", token(1)))
_, candidates = advice(refusal(1, "remove", "web3"), "{}: ambiguous name: use the ID of {}")
same(re.findall(r"node (\d+) \([^)]*, down\)", candidates), [lost])
# With a second node down, there is no quorum for the removal, and it does no harm.
ctl("stop", 2)
await_down(1, 2)
check("start the missing nodes" in refusal(1, "remove", lost), "removed without a quorum")
ctl("start", 2)
ctl("wait", 1, 2, 3)
shell(1, f"dfsctl remove {lost}")
healthy(1, 2, 3)

print("a member that has moved, and whose address another one is to get")
ctl("stop", 2)
moved_to = f"{address(2)}2"
ctl("exec", 2, "ip", "addr", "add", f"{moved_to}/24", "dev", "eth0")
configure(2, f"listen on {moved_to} port {PORT}", without=["listen"])
_, moved = also_of(warnings(1, "address", 4, address(2)))
operands = advice(moved, "run dfsctl address {} ADDRESS {} with the present address")
shell(1, "dfsctl address {} {ip} {}".format(*operands, ip=moved_to))
does(1, "address", "4", address(3))
ctl("start", 2)
healthy(1, 2, 3)

print("a source of addresses that has died")
put(f"{CLUSTER}/addresses", f"{moved_to}\n".encode())
configure(1, f'discover file "{CLUSTER}/addresses"')
does(1, "restart")
(parent,) = pids(1, "parent")
for child in get(f"/proc/{parent}/task/{parent}/children").split():
    if get(f"/proc/{int(child)}/comm") == b"discover\n":
        os.kill(int(child), signal.SIGKILL)
eventually(lambda: b"failed" in attempt(1, "show", "discovery").stdout, "the source lives")
advice(
    attempt(1, "show", "discovery").stdout,
    "source failed: {}: run dfsctl restart to use it again",
)
shell(1, "dfsctl restart")
check(moved_to.encode() in does(1, "show", "discovery"), "the source is not used")
healthy(1, 2, 3)

print("too many file commands")
uploads = []


def is_refused():
    words = command(1, "put", f"/upload.{len(uploads)}")
    uploads.append(subprocess.Popen(words, stdin=subprocess.PIPE, stderr=subprocess.DEVNULL))
    return len(uploads) >= FILE_COMMANDS and attempt(1, "ls", "/").returncode != 0


eventually(is_refused, "no limit")
advice(refusal(1, "ls", "/"), "too many file commands are running: try again later")
for upload in uploads:
    upload.communicate(b"data")
does(1, "ls", "/")
healthy(1, 2, 3)
