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

"""servicenode.py: one node's part of a service: its mount point, commands that run long, an address
that cannot be removed, and dfsctl without a terminal."""

# cluster_up 3
# time limit: 4 * LIMIT
# setup: grep -q '^net=netns' "$CLUSTER/cluster" || skip "no network namespaces"

import os
import resource
import subprocess

from advice import advice, healthy, refusal
from files import command, does
from nodes import CLUSTER, A, check, eventually, put, same
from restarts import ctl, logged
from services import (
    ADDRESS,
    addresses,
    block,
    configure,
    events,
    service_pid,
    shows,
    told,
    volume,
    write_conf,
)

# poll(2) fails with more descriptors than the limit allows.
POLLED_FDS = 4


def own_block(node, *options):
    return block(node, f"address {ADDRESS}/24", f"priority {9 - node}", *options)


def moving(node):
    return subprocess.Popen(command(node, "service", "move", "db", str(node)))


def from_cron(*words):
    """Runs dfsctl without an environment, a terminal or a standard input."""
    line = ["/bin/sh", "-c", 'exec "$@" <&-', "sh", *command(2, *words)]
    done = subprocess.run(line, env={}, start_new_session=True, capture_output=True, check=False)
    same((done.returncode, done.stderr), (0, b""))
    return done.stdout


def missing_mount_point():
    write_conf(1, block(1, point=f"{CLUSTER}/missing"))
    for word in ("reload", "restart"):
        check(f"mount {CLUSTER}/missing: No such file or directory" in refusal(1, word))
    write_conf(1, "")


def covered_mount_point():
    """The guide mounts a tmpfs there for a package upgrade."""
    subprocess.run(["mount", "-t", "tmpfs", "tmpfs", volume(2)], check=True)
    try:
        configure(2, own_block(2, "timeout 50"))
        does(2, "restart")
        ctl("stop", 2)
        ctl("start", 2)
        ctl("wait", 2)
        check(logged(2, "already mounted"))
    finally:
        subprocess.run(["umount", volume(2)], check=True)


def running_copy():
    """A copy that was started by hand is stopped first."""
    put(f"{CLUSTER}/n2/up", b"")
    before = len(events())
    does(2, "service", "move", "db", "2")
    same(events()[before:], [("stop", 1), ("stop", 2), ("start", 2)])


def restart_during_start():
    with told("start.hangs", 2):
        move = moving(2)
        eventually(lambda: events()[-1] == ("start", 2))
        advice(refusal(2, "restart"), "service {} is starting or stopping here: try again after that")
        restart = subprocess.Popen(command(2, "restart"))
    same((restart.wait(), move.wait()), (0, 0))
    same(events()[-1], ("start", 2))


def slow_first_check():
    """The interval alone would allow the check an hour."""
    configure(2, own_block(2, "timeout 2").replace("interval 1", "interval 3600"))
    with told("check.hangs", 2):
        move = moving(2)
        eventually(lambda: logged(2, "check failed: timeout"))
        same(move.wait(), 1)
    configure(2, own_block(2))


def stuck_address():
    """Without free descriptors, the service process cannot run ip(8)."""
    pid = service_pid(1)
    soft, hard = resource.prlimit(pid, resource.RLIMIT_NOFILE)
    with told("stop.hangs", 1):
        move = moving(2)
        eventually(lambda: events()[-1] == ("stop", 1))
        resource.prlimit(pid, resource.RLIMIT_NOFILE, (POLLED_FDS, hard))
    # The kernel ends the address after one lease.
    eventually(lambda: addresses(2) or not addresses(1))
    same((addresses(2), shows(2)["state"]), (set(), "stopping"))
    resource.prlimit(pid, resource.RLIMIT_NOFILE, (soft, hard))
    same(move.wait(), 0)
    same((addresses(1), addresses(2)), (set(), {ADDRESS}))
    shows(2, standbys=[1])


def unattended_commands():
    check(b"db           running     1" in from_cron("show", "services"))
    for words in ("service stop db", "service start db", "service move db 2"):
        same(from_cron(*words.split()), b"ok\n")
    shows(2, standbys=[1])
    for words in ("drain 2", "undrain 2"):
        same(from_cron(*words.split()), b"ok\n")


missing_mount_point()
for number in (1, 2):
    configure(number, own_block(number))
shows(1, standbys=[1, 2])
os.mkdir(f"{A}/db")
for step in (
    unattended_commands,
    covered_mount_point,
    running_copy,
    restart_during_start,
    slow_first_check,
    stuck_address,
):
    print(step.__name__)
    if shows(1, state="running")["node"] == 2:
        shows(1, standbys=[1])
        does(1, "service", "move", "db", "1")
    shows(1, state="running", node=1, standbys=[2])
    step()
does(1, "service", "start", "db")
healthy(1, 2, 3)
