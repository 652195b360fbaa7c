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

"""conformupgrade.py: the conformance program passes while a cluster of the last release is upgraded
node by node, once for each round-trip time in DELAYS.  Each release commits early under a leader of
the other.  Beside old nodes only close-to-open is required; the checks of coherence run once the
cluster version has risen."""

# cluster_up 3 -o "grpid yes"

import json
import os
import re
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from unittest import mock

from files import does
from lockers import BIN, TOP, leader
from machines import form, log, needs_namespaces, renew
from nodes import CLUSTER, LIMIT, MOUNTS, check, eventually, retry, same, skip
from restarts import PROGRAMS, ctl, logged, make_leader, upgrade

OLD = os.path.abspath(os.environ.get("OLD") or f"{TOP}/target/before")
DELAYS = [int(delay) for delay in os.environ.get("DELAYS", "30").split()]
NODES = (1, 2, 3)
# From this round-trip time on, in milliseconds, a follower must find an early commit worthwhile.
DISTANT = 30
# What the last release guarantees too.
CHECKS = (
    "visible-create",
    "visible-rename",
    "visible-unlink",
    "visible-write-close",
    "visible-write-oappend",
    "reopen-overwrite/busy",
    "httpd/busy",
    "append-log-writers",
    "create-exclusive",
    "flock",
)


def install(release):
    """A running node keeps its programs until it is restarted."""
    names = ("dfsctl", *PROGRAMS.values())
    subprocess.run(["install", "-D", "-t", f"{CLUSTER}/bin", *names], cwd=release, check=True)


def form_old_cluster(delay):
    ctl("stop", *NODES)
    ctl("heal")
    for node in NODES:
        os.truncate(f"{CLUSTER}/n{node}/log", 0)
    install(OLD)
    renew(*NODES)
    form(*NODES)
    if delay:
        ctl("far", delay, *NODES)
    ctl("wait", *NODES)


def conform(checks=CHECKS):
    options = ["-g", "-t", str(2 * LIMIT), "-r", "1", "-n", "4", "-j", str(len(checks))]
    for name in checks:
        options += ["-c", name]
    subprocess.run([f"{BIN}/conform", *options, *MOUNTS], check=True)


def conform_during(action, *arguments):
    """Repeats the program until the action has ended."""
    with ThreadPoolExecutor() as pool:
        result = pool.submit(action, *arguments)
        conform()
        while not result.done():
            conform()
        result.result()


def conform_under(node, release):
    """One whole run with that node as the leader.  It answers only the dfsctl of its release."""

    def leads_throughout():
        with mock.patch.dict(os.environ, BIN=release):
            make_leader(node)
        conform()
        return leader() == node

    retry(leads_throughout, f"node {node} has lost the leadership")


def early_commits():
    return sum(len(re.findall(rb"committing entry \d+ early", log(node))) for node in NODES)


@contextmanager
def committing_early(delay):
    before = early_commits()
    yield
    check(delay < DISTANT or early_commits() > before, "no early commit")


def has_newest_version(node):
    status = json.loads(does(node, "-j", "status"))
    return status["version"] == status["newest_version"]


def finish_upgrade(last):
    upgrade(last)
    eventually(lambda: all(map(has_newest_version, NODES)), "the cluster version has not risen")


def upgrade_cluster(delay):
    form_old_cluster(delay)
    install(BIN)

    print(f"{delay} ms: a new leader and old followers", flush=True)
    conform_during(upgrade, 1)
    with committing_early(delay):
        conform_under(1, BIN)

    print(f"{delay} ms: an old leader and new followers", flush=True)
    conform_during(upgrade, 2)
    with committing_early(delay):
        conform_under(3, OLD)
    check(not any(map(has_newest_version, (1, 2))), "the cluster version has risen beside an old node")

    print(f"{delay} ms: the cluster version rises", flush=True)
    conform_during(finish_upgrade, 3)
    with committing_early(delay):
        conform()
    conform(["coherent"])

    for node in NODES:
        same(logged(node, ": frame: "), 0, "undecodable messages", node)


needs_namespaces()
if not os.path.exists(f"{OLD}/dfsd"):
    skip("the last release is not built: sh regress/before")
os.environ["BIN"] = f"{CLUSTER}/bin"
for delay in DELAYS:
    upgrade_cluster(delay)
