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

"""Follows the advice that a first cluster meets: of init, of tokens, and after init on two machines."""

# cluster_up 3 -f 0

import os
import subprocess

from advice import advice, fill, healthy, refusal, remedy, shell
from files import does
from machines import (
    PORT,
    address,
    configure,
    data,
    listen,
    log,
    needs_namespaces,
    token,
    warnings,
)
from nodes import CLUSTER, check, get, put, same
from restarts import ctl

needs_namespaces()
ctl("start", 1, 2, 3)

# --- init

advice(refusal(1, "init", address(1)), "is an address: put the name of the cluster before it")
advice(
    refusal(1, "init", "prod", "224.0.0.1"),
    "{}: is {} address: use one at which other nodes reach the node",
)
_, listening = advice(
    refusal(1, "init", "prod", "127.0.0.1"),
    '{}: dfsd listens on {} only: use that address, or change "listen on" and run dfsctl restart',
)
configure(1, 'cluster "other"')
does(1, "restart")
advice(
    refusal(1, "init", "prod", listening),
    "dfsd.conf: names cluster {}: use that name, or remove it and run dfsctl restart",
)
configure(1, without=["cluster"])
does(1, "restart")
does(1, "init", "prod", listening)
fill(1)

advice(
    refusal(1, "snapshot", "take", "a b"),
    "invalid name: use up to 63 letters, digits and ._-+:@, beginning with a letter or digit",
)
does(1, "snapshot", "take", "0._-+:@".ljust(63, "a"))
advice(refusal(1, "-j", "show", "metrics"), "show metrics: has no JSON form: omit -j")
does(1, "show", "metrics")

# --- init on a second machine, with a wrong address and a port that is not the default

listen(2, "0.0.0.0", PORT + 1)
_, command = advice(
    warnings(2, "init", "prod", address(3)),
    "{}: this node cannot reach itself there: unless NAT forwards that address, {}",
)
operands = advice(command, "run dfsctl address {} ADDRESS {} with the present address")
same(remedy(2, "address", "unless NAT forwards that address, {}"), (command,))
shell(2, "dfsctl address {} {ip} {}".format(*operands, ip=address(2)))
check(b"reach itself" not in does(2, "health"), "still the wrong address")
put(f"{CLUSTER}/n2/mnt/only", b"only here")

# The node that has the only copy is not told to give it up.
first = token(1)
advice(refusal(1, "join", first), "token: was made on this node: run dfsctl join on the new node")
_, directory = advice(
    refusal(2, "join", first),
    "this node has a cluster {} of its own, and only the first node needs dfsctl init: "
    "copy out the files that you need, which no other node has; "
    "then stop dfsd, move {} away, start dfsd and join again",
)
same(directory, data(2))
put(f"{CLUSTER}/n1/mnt/only", get(f"{CLUSTER}/n2/mnt/only"))
ctl("stop", 2)
os.rename(directory, f"{directory}.old")
ctl("start", 2)
advice(
    warnings(2, "join", first),
    "cluster: two voters survive no failure: add a third voter or a witness",
)

# --- a third voter

advice(refusal(3, "join", first), "token: used before: make a new one with dfsctl token")
revoked = token(2)
does(1, "revoke", revoked)
advice(refusal(3, "join", revoked), "token: revoked: make a new one with dfsctl token")
third = token(2)
advice(refusal(2, "join", third), "check the machine with dfsctl status")
check(b"node 2" in does(2, "status"), "not the member")

# A message names a file as it is called outside the chroot.
ctl("stop", 3)
os.chmod(f"{data(3)}/lock", 0)
try:
    ctl("start", 3)
except subprocess.CalledProcessError:
    pass
advice(log(3), f"{data(3)}: lock: Permission denied")
os.chmod(f"{data(3)}/lock", 0o600)
configure(3, "log limit 1024G")
ctl("start", 3)
advice(log(3), f"{data(3)}: log limit and reserve are")
configure(3, without=["log"])
does(3, "reload")

same(warnings(3, "join", third), b"")
healthy(1, 2, 3)
same(get(f"{CLUSTER}/n3/mnt/only"), b"only here")
