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

"""Delays and measures the network between the three nodes of the cluster in $CLUSTER.

Every IPv4 packet that arrives on a node's eth0 waits in delay.c for half the round-trip time,
whichever program has sent it.  Traffic inside a node uses lo, and is not delayed.
"""

import ctypes
import os
import socket
import statistics
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

BENCH = Path(__file__).resolve().parent
RULE = ("INPUT", "-i", "eth0", "-j", "NFQUEUE")
PROBES = 21
# Seconds until the leader has noticed that its quorum is no longer near.  Until then it holds small
# proposals for a group commit (raftd/src/raft/round.rs), which it never does between cities.
SETTLE_TIME = 60


def ctl(*words: str) -> str:
    command = ["sh", str(BENCH.parent / "cluster" / "ctl"), "-d", os.environ["CLUSTER"], *words]
    return subprocess.check_output(command, text=True).strip()


def enter(namespace: int) -> None:
    if ctypes.CDLL(None, use_errno=True).setns(namespace, 0):
        raise OSError(ctypes.get_errno(), "setns")


@contextmanager
def on_node(node: int) -> Iterator[None]:
    """New sockets and processes belong to the node's network namespace."""
    name = ctl("exec", str(node), "ip", "netns", "identify")
    with open("/proc/self/ns/net") as previous, open(f"/run/netns/{name}") as namespace:
        enter(namespace.fileno())
        try:
            yield
        finally:
            enter(previous.fileno())


@contextmanager
def delayed(round_trip_ms: int, directory: Path) -> Iterator[None]:
    """Compiles delay.c into the directory, and runs it on each node.  Connections stay open."""
    program = directory / "delay"
    subprocess.run(["cc", "-O2", "-Wall", "-Wextra", "-o", program, BENCH / "delay.c"], check=True)
    command = [str(program), str(1000 * round_trip_ms // 2)]
    with ExitStack() as stack:
        for node in 1, 2, 3:
            with on_node(node):
                delay = subprocess.Popen(command, stdout=subprocess.PIPE)
            stack.enter_context(delay)
            stack.callback(delay.terminate)
            if not (delay.stdout and delay.stdout.readline()):
                sys.exit(f"compare: node {node}: cannot delay packets")
            ctl("exec", str(node), "iptables", "-w", "-A", *RULE)
            stack.callback(ctl, "exec", str(node), "iptables", "-w", "-D", *RULE)
        time.sleep(SETTLE_TIME)
        yield


def socket_on(node: int) -> socket.socket:
    with on_node(node):
        end = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    end.bind((ctl("addr", str(node)), 0))
    end.settimeout(10)
    return end


def round_trip(source: int, destination: int) -> float:
    """Returns the median round-trip time of a datagram between two nodes, in milliseconds."""
    seconds = []
    with socket_on(source) as client, socket_on(destination) as server:
        for _ in range(PROBES):
            began = time.monotonic()
            client.sendto(b"?", server.getsockname())
            server.sendto(*server.recvfrom(1))
            client.recv(1)
            seconds.append(time.monotonic() - began)
    return 1000 * statistics.median(seconds)
