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

"""machines.py: sets up the machines of a cluster that has no founders, for the tests of advice."""

import json
import os
import re
import subprocess

from advice import STORED, empty, fill
from files import attempt, does
from nodes import CLUSTER, check, eventually, get, same, skip
from restarts import ctl

PORT = int(re.search(r"^port=(\d+)", get(f"{CLUSTER}/cluster").decode(), re.MULTILINE)[1])


def needs_namespaces():
    if b"net=netns" not in get(f"{CLUSTER}/cluster"):
        skip("no network namespaces")


def address(node):
    return ctl("addr", node).strip()


def data(node):
    return f"{CLUSTER}/n{node}/db"


def log(node):
    return get(f"{CLUSTER}/n{node}/log")


def configure(node, *lines, without=()):
    """Adds lines to dfsd.conf, after deleting the statements that begin with given words."""
    path = f"{CLUSTER}/n{node}/conf"
    text = get(path).decode()
    for word in without:
        text = re.sub(rf"^{word} [^\n{{]*(\{{[^}}]*\}})?\n", "", text, flags=re.MULTILINE)
    with open(path, "w") as conf:
        conf.write(text + "".join(f"{line}\n" for line in lines))


def listen(node, ip, port=PORT):
    configure(node, f"listen on {ip} port {port}", without=["listen"])
    does(node, "restart")


def add_mount(node):
    configure(node, f'mount "{CLUSTER}/n{node}/mnt"')


def token(node, *lost):
    return does(node, "token", *map(str, lost)).decode().strip()


def warnings(node, *words):
    """The warnings of a dfsctl command, which must succeed."""
    done = attempt(node, *map(str, words))
    same(done.returncode, 0, words, done.stderr)
    return done.stderr


def node_id(node):
    return re.match(rb"node (\d+)", attempt(node, "status").stdout)[1].decode()


def peers(node):
    return json.loads(does(node, "-j", "show", "peers"))["peers"]


def await_down(node, count):
    """Waits until the node sees exactly so many members as down."""

    def states():
        return [peer["state"] for peer in peers(node)]

    eventually(lambda: states().count("down") == count, "not down", node)


def renew(*nodes):
    """Starts the nodes with new data directories."""
    for node in nodes:
        empty(node)
    ctl("start", *nodes)


def form(first, *others):
    """Forms a new cluster of running nodes, and stores a file."""
    STORED.clear()
    does(first, "init", "prod")
    ctl("wait", first)
    fill(first)
    for node in others:
        does(node, "join", token(first))


def firewall(node, action, *rule):
    """Appends (-A) or deletes (-D) a rule that drops packets to the node's port."""
    match = ("-p", "tcp", "--dport", PORT, *rule)
    ctl("exec", node, "iptables", "-w", action, "INPUT", *match, "-j", "DROP")


def mount(*words):
    check(subprocess.run(["mount", *words], check=False).returncode == 0, "mount", words)


def add_disk(node, megabytes):
    """Gives a stopped node a data directory on a tmpfs."""
    os.makedirs(data(node), exist_ok=True)
    mount("-t", "tmpfs", "-o", f"size={megabytes}m,mode=700", "none", data(node))
    subprocess.run(["chown", "_dfsd:_dfsd", data(node)], check=True)


def resize(node, megabytes):
    mount("-o", f"remount,size={megabytes}m", data(node))
