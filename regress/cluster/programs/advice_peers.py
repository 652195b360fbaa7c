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

# cluster_up 4 -f 3

"""The remedies for static peers that hang, are cut off or are refused."""

import contextlib
import os
import shutil
import subprocess
import sys
from unittest import mock

from advice import advice, empty, fill, healthy, problems, remedy, shell
from files import attempt, command, does
from lockers import TOP
from nodes import CLUSTER, check, eventually, get, put, skip
from restarts import ctl, edit_conf, make_leader

# Answers every connection to an address and port as a web server would.
WEB_SERVER = """
import socket, sys
server = socket.create_server((sys.argv[1], int(sys.argv[2])))
clients = []
while True:
    clients.append(server.accept()[0])
    clients[-1].send(b"HTTP/1.0 400 Bad Request\\r\\n\\r\\n")
"""
OLD = os.path.abspath(os.environ.get("OLD") or f"{TOP}/target/before")
DISK = f"{CLUSTER}/disk"


def data(node):
    return f"{CLUSTER}/n{node}/db"


def well():
    healthy(1, 2, 3)


def unmount_disk():
    ctl("stop", 3)
    os.rename(data(3), DISK)
    ctl("start", 3)


def mount_disk():
    empty(3)
    os.rename(DISK, data(3))
    ctl("start", 3)


def replace():
    (node,) = remedy(1, "refused", "if its data is lost, run dfsctl replace {} on another node")
    shell(1, f"dfsctl replace {node}")


def hung():
    ctl("pause", 3)
    remedy(1, "hung", "check its disk and its load, or run dfsctl restart on it", 3)
    remedy(3, "hung", "check the disk of the data directory and the log, or restart dfsd")
    remedy(1, "redundancy", "bring node {} back into service")
    ctl("stop", 3)
    ctl("start", 3)


def broken_link():
    ctl("exec", 3, "iptables", "-w", "-A", "INPUT", "-s", ctl("addr", 2).strip(), "-j", "DROP")
    remedy(1, "link", "check the network and the firewall between them")
    ctl("heal")


def no_quorum():
    ctl("stop", 2, 3)
    nodes, _, _ = remedy(
        1,
        "quorum",
        "start node {}, or repair the network; if nodes have moved, {}; "
        "only if they are lost for good, {}",
    )
    ctl("start", *nodes.split(", "))


def other_program():
    ctl("stop", 3)
    namespace = ctl("exec", 3, "ip", "netns", "identify").strip()
    program = [sys.executable, "-c", WEB_SERVER, ctl("addr", 3).strip(), "7400"]
    with subprocess.Popen(["ip", "netns", "exec", namespace, *program]) as server:
        try:
            (address,) = remedy(1, "refused", "check what listens on {}", 3)
            listening = ctl("exec", 3, "ss", "-Hltnp", "src", address)
        finally:
            server.kill()
    advice(listening, f"pid={server.pid},")
    ctl("start", 3)


def unmounted_disk():
    unmount_disk()
    remedy(1, "refused", "check that its data disk is mounted", 3)
    mount_disk()


def lost_disk_and_its_return():
    unmount_disk()
    remedy(
        3,
        "refused",
        "check that the data disk of node {} is mounted; "
        "if its data is lost, run dfsctl health on another node",
    )
    replace()
    well()
    # The old disk is found again.
    ctl("stop", 3)
    os.rename(data(3), f"{DISK}.new")
    os.rename(DISK, data(3))
    ctl("start", 3)
    remedy(1, "refused", "stop it, move its data directory away and start it again", 3)
    empty(3)
    ctl("start", 3)
    replace()


def wrong_secret():
    empty(3)
    put(f"{CLUSTER}/n3/dfsd.key", b"f" * 64 + b"\n", os.O_TRUNC)
    ctl("start", 3)
    remedy(
        3, "refused", "copy dfsd.key from a working node to the new one, and run dfsctl restart there"
    )
    advice(get(f"{CLUSTER}/n3/log"), "cluster secrets differ: use the same key file")
    shutil.copy(f"{CLUSTER}/n1/dfsd.key", f"{CLUSTER}/n3/dfsd.key")
    shell(3, "dfsctl restart")
    replace()


def wrong_name():
    empty(3)
    edit_conf(3, 'cluster "', 'cluster "x')
    ctl("start", 3)
    # The misnamed node sees the same refusal, and must not advise emptying its peers.
    remedy(3, "refused", "compare the cluster name in dfsd.conf on both nodes", 1)
    check("data directory" not in str(problems(3)), problems(3))
    remedy(
        1,
        "refused",
        "if that node has the wrong one, stop it, correct it, and move its data directory away",
        3,
    )
    empty(3)
    edit_conf(3, 'cluster "x', 'cluster "')
    ctl("start", 3)
    replace()


def older_release():
    empty(3)
    with mock.patch.dict(os.environ, BIN=OLD):
        ctl("start", 3)
    remedy(1, "refused", "upgrade the node with the older release", 3)
    ctl("stop", 3)
    ctl("start", 3)
    replace()


def mixed_locks():
    edit_conf(3, '/mnt" {', '/mnt" {\nlocal lock yes')
    does(3, "restart")
    eventually(lambda: b"mixed locks" in attempt(1, "-N", "status").stdout, "no notice")
    advice(does(1, "-N", "status"), ": use dfsctl lock")
    advice(does(1, "-j", "status"), "use dfsctl lock")
    put(f"{CLUSTER}/n1/mnt/lock", b"")
    rival = command(1, "lock", "-w", "0", "/lock", "true")
    check(attempt(3, "lock", "/lock", *rival).returncode != 0, "both have the lock")
    does(1, "lock", "/lock", "true")


def lost_log_while_another_node_is_down():
    ctl("stop", 2)
    ctl("kill", 3)
    for name in os.listdir(f"{data(3)}/wal"):
        os.remove(f"{data(3)}/wal/{name}")
    ctl("start", 3)
    remedy(1, "refused", "wait; that needs a quorum of the other nodes", 3)
    ctl("start", 2)


def clone():
    ctl("stop", 3)
    os.makedirs(f"{CLUSTER}/n4", exist_ok=True)
    subprocess.run(["cp", "-Rp", data(3), f"{CLUSTER}/n3/dfsd.key", f"{CLUSTER}/n4"], check=True)
    conf = get(f"{CLUSTER}/n3/conf").decode().replace("/n3/", "/n4/")
    conf = conf.replace(f"listen on {ctl('addr', 3).strip()}", f"listen on {ctl('addr', 4).strip()}")
    put(f"{CLUSTER}/n4/conf", conf.encode(), os.O_TRUNC, 0o600)
    ctl("start", 3)
    well()
    # The copy may end before its start is complete.
    with contextlib.suppress(subprocess.CalledProcessError):
        ctl("start", 4)
    eventually(lambda: not ctl("pids", 4), "the copy still runs")
    advice(
        get(f"{CLUSTER}/n4/log"), 'clone of a running node: see "Emptying a node" in dfs-repair(7)'
    )


if b"net=netns" not in get(f"{CLUSTER}/cluster"):
    skip("no network namespaces")
if not os.path.exists(f"{OLD}/dfsd"):
    skip("no programs of the last release: sh regress/before")
for fault in (
    hung,
    broken_link,
    no_quorum,
    other_program,
    unmounted_disk,
    lost_disk_and_its_return,
    wrong_secret,
    wrong_name,
    older_release,
    mixed_locks,
    lost_log_while_another_node_is_down,
    clone,
):
    print(fault.__name__, flush=True)
    fill(1)
    make_leader(1)
    fault()
    well()
