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

# cluster_up 4 -f 0

"""The remedies for too few voters and copies, while a cluster grows from nothing to two nodes and
a witness, and after one of the two has missed more than the log limit."""

import os

from advice import STORED, advice, empty, fill, healthy, problems, remedy, shell
from files import attempt, does
from nodes import CLUSTER, check, eventually, get, put, skip
from restarts import ctl

LOG_LIMIT = 256 << 20


def configure(machine, is_witness=False):
    ctl("start", machine)
    ctl("stop", machine)
    path = f"{CLUSTER}/n{machine}/conf"
    head, mount, rest = get(path).partition(b"\nmount")
    conf = head + b"\nlog limit 256M" + (b"\n" if is_witness else mount + rest)
    put(path, conf, os.O_TRUNC)
    ctl("start", machine)


def join(machine, *flags, member=1):
    does(machine, "join", *flags, shell(member, "dfsctl token").strip())


def make_outdated():
    """Node 1 misses more than the log limit.  Then node 2 stops, and node 1 returns."""
    ctl("stop", 1)
    fill(2)
    block = os.urandom(1 << 20)

    def is_given_up():
        put(f"{CLUSTER}/n2/mnt/large", block * 16)
        return b"needs resync" in attempt(2, "show", "peers").stdout

    for _ in range(LOG_LIMIT // (16 << 20)):
        is_given_up()
    eventually(is_given_up, "the log is still kept")
    # The witness must have dropped its log too.
    eventually(lambda: is_given_up() and log_bytes(3) < LOG_LIMIT // 2, "not compacted")
    ctl("stop", 2)
    ctl("start", 1)
    for machine in (1, 3):
        remedy(machine, "resync", "start a node that has current file data", 1)
        source, _ = remedy(
            machine,
            "copies",
            "start node {}: it has the only current copy; "
            "only if that is lost for good, stop any witness and {}",
        )
        texts = str(problems(machine))
        check("node 1 has current" not in texts and "dfsctl remove" not in texts, texts)
    return source


def log_bytes(machine):
    with os.scandir(f"{CLUSTER}/n{machine}/db/wal") as segments:
        return sum(segment.stat().st_size for segment in segments)


if b"net=netns" not in get(f"{CLUSTER}/cluster"):
    skip("no network namespaces")
os.environ.update(DFSD_DEAD_AFTER="10", DFSD_SEGMENT_MIB="8")
for machine in (1, 2, 3, 4):
    configure(machine, is_witness=machine > 2)

remedy(1, "member", "use dfsctl init or dfsctl join")
advice(attempt(1, "status").stdout, "in no cluster: use dfsctl init or dfsctl join")
shell(1, "dfsctl init prod")
ctl("wait", 1)
fill(1)

_, command = remedy(1, "redundancy", "join {}: {}")
advice(command, "use dfsctl token, without an argument")
join(3, "-w")
remedy(1, "copies", "join another machine: {}")
ctl("slow", 1, 2)
fill(1, 2 << 20)
token = does(1, "token").strip()
if os.fork() == 0:
    os._exit(attempt(2, "join", "-l", token).returncode)
remedy(1, "resync", "wait; see dfsctl show sync")
shell(1, "dfsctl show sync")
ctl("heal")
check(os.wait()[1] == 0, "join")
(learner,) = remedy(1, "redundancy", "let node {} catch up and vote: see dfsctl promote")
shell(1, f"dfsctl promote {learner}")
healthy(1, 2, witnesses=(3,))

check(make_outdated() == learner, "not the node with the current copy")
ctl("start", 2)
healthy(1, 2, witnesses=(3,))

# The only current copy is lost for good, and the outdated one is better than none.
make_outdated()
STORED.popitem()
ctl("stop", 3)
eventually(lambda: attempt(1, "recover", data=b"prod\n").returncode == 0, "recover")
ctl("wait", 1)
healthy(1)

# That copy is found again after all.
ctl("start", 2)
remedy(2, "member", 'follow "Emptying a node" in dfs-repair(7), and join again')
empty(2)
ctl("start", 2)
join(2)
join(4, "-w")
healthy(1, 2, witnesses=(4,))

# A node that has left.
does(2, "leave")
eventually(lambda: not ctl("pids", 2), "still running")
ctl("start", 2)
advice(attempt(2, "status").stdout, "has left the cluster: stop dfsd and move the data directory away")
remedy(2, "member", "stop dfsd and move the data directory away")
empty(2)
ctl("start", 2)
join(2)
healthy(1, 2, witnesses=(4,))
