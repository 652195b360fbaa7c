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

"""servicectl.py: which node runs a service, through commands, restarts, reloads and failures; and
the remedies that health prints for it."""

# setup: [ "$(uname -s)" = Linux ] || skip "needs Linux"
# cluster_up 3
# setup: private_programs

import errno
import fcntl
import os
import subprocess

from advice import advice, healthy, problems, refusal, remedy, shell
from files import command, does
from nodes import CLUSTER, A, check, eventually, fails, get, put, same, write
from restarts import (
    Worker,
    ctl,
    kill_fused,
    kill_raftd,
    logged,
    make_leader,
    resync,
    upgrade,
)
from services import (
    block,
    configure,
    events,
    is_mounted,
    service_pid,
    shown,
    shows,
    told,
    volume,
    write_conf,
)
from tars import member, tar

PRIORITIES = {1: 10, 2: 30, 3: 20}


def own_block(node, *options, **names):
    return block(node, f"priority {PRIORITIES[node]}", *options, **names)


def runs_on(node, **more):
    """Waits until only this node has the volume, and returns the record of the service."""
    record = shows(node, state="running", node=node, **more)
    same([other for other in PRIORITIES if is_mounted(other)], [node])
    return record


def reported(severity, text):
    def has_it():
        return any(it["severity"] == severity and text in it["text"] for it in problems(1))
    eventually(has_it, "not reported", severity, text)


def inserts(path):
    fd = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND)
    fcntl.lockf(fd, fcntl.LOCK_EX)
    with os.fdopen(fd, "wb"):
        while True:
            write(fd, b"row\n")
            os.fsync(fd)
            yield


# Without its directory the service waits.  Once that exists, the priorities choose.
for number in PRIORITIES:
    configure(number, own_block(number))
shows(1, state="waiting", standbys=[2, 3, 1])
reported("critical", "service db: runs nowhere: no directory is at /db")
(operand,) = remedy(1, "service", "create it through a mount, or with dfsctl import {}")
shell(1, f"dfsctl import {operand}", tar(member("row", data=b"first")))
first = runs_on(2, standbys=[3, 1], failures=0)
same(events(), [("stop", 2), ("start", 2)])
same(get(f"{volume(2)}/row"), b"first")
fails(errno.EPERM, put, f"{volume(1)}/local", b"")
healthy(1, 2, 3)
check(b"db           running     2" in does(3, "show", "services"))
metrics = does(2, "show", "metrics").decode()
for line in ("held{%s} 1", "running{%s} 1", "stopped{%s} 0", "standbys{%s} 2", "failures_total{%s} 0"):
    check("dfsd_service_" + line % 'service="db"' + "\n" in metrics, line)
for words in (["-u"], []):
    mount = [f"{os.environ['BIN']}/mount_dfs", "-s", f"{CLUSTER}/n2/dfsd.sock", *words, volume(2)]
    advice(subprocess.run(mount, capture_output=True, check=False).stderr, "belongs to a service: use dfsctl service")

# Nothing of this disturbs it.
writer = Worker(inserts, f"{volume(2)}/rows")
for step in (
    lambda: make_leader(2),
    lambda: upgrade(2),
    lambda: (make_leader(1), ctl("kill", 1), ctl("wait", 2, 3)),
    lambda: (ctl("start", 1), ctl("wait", 1)),
    lambda: resync(3),
    lambda: kill_raftd(2),
    lambda: configure(1, block(1, "priority 99")),
    lambda: configure(2, own_block(2, "timeout 50")),
    lambda: configure(1, own_block(1)),
):
    step()
    writer.goes_on()
writer.finish()
# A change that is in progress when fused crashes may fail, as on any mount.
rows = inserts(f"{volume(2)}/rows")
next(rows)
kill_fused(2)
next(rows)
rows.close()
runs_on(2, fence=first["fence"], standbys=[3, 1])
same(events(), [("stop", 2), ("start", 2)])
same(logged(2, "output: checked"), 0)
check(service_pid(2), "the process from before the restart is gone")

# Its holder cannot drop the block, or change the mount.
for text in ("", own_block(2, subtree="/other")):
    write_conf(2, text)
    for word in ("reload", "restart"):
        printed = refusal(2, word)
        (name,) = advice(printed, "service {} runs here, so its name, mount and addresses cannot change: "
                         "first move it, or run dfsctl service stop {}")[1:]
shell(2, f"dfsctl service stop {name}")
same((shown(3)["state"], events()[2:], is_mounted(2)), ("stopped", [("stop", 2)], False))
does(2, "reload")
configure(2, own_block(2))
advice(refusal(1, "service", "move", "db", 3), "it is stopped: run dfsctl service start {}")
shows(1, standbys=[2, 3, 1])
(name,) = remedy(1, "service", "run dfsctl service start {}")
shell(1, f"dfsctl service start {name}")
check(runs_on(2)["fence"] > first["fence"])

# A move, by ID and by name.  The old holder stops first, and what it has not synced arrives too.
fd = os.open(f"{volume(2)}/unsynced", os.O_WRONLY | os.O_CREAT)
write(fd, b"kept")
same(does(3, "service", "move", "db", "1"), b"ok\n")
same((shown(3)["node"], events()[-3:]), (1, [("stop", 2), ("stop", 1), ("start", 1)]))
same(get(f"{volume(1)}/unsynced"), b"kept")
fails(errno.ENOTCONN, os.close, fd)
configure(3, 'name "third"\n' + own_block(3))
eventually(lambda: b"third" in does(1, "show", "names"))
does(1, "service", "move", "db", "third")
runs_on(3, standbys=[2, 1])
advice(refusal(1, "service", "stop", "other"), "no such service: see dfsctl show services")
check("node 9 does not have this service" in refusal(1, "service", "move", "db", 9))
advice(refusal(1, "drain", 9), "no such node: see dfsctl show peers")

# A drain outlasts a restart of the node, and needs a standby.
does(1, "drain", "third")
runs_on(2, standbys=[1], drained=[3])
ctl("stop", 3)
ctl("start", 3)
ctl("wait", 3)
(number,) = advice(refusal(1, "service", "move", "db", 3), "node {} is drained: run dfsctl undrain {}")[1:]
does(3, "drain", "2")
runs_on(1, standbys=[], drained=[2, 3])
advice(refusal(1, "drain", 1), "service {} has no standby: provide one, or run dfsctl service stop {}")
reported("warning", "service db: has no standby")
shell(1, f"dfsctl undrain {number}")
(number,) = remedy(1, "service", "after the maintenance, run dfsctl undrain {}")
shell(1, f"dfsctl undrain {number}")
runs_on(1, standbys=[2, 3])

# A stop of dfsd hands the service over, without a failure.
ctl("stop", 1)
runs_on(2, standbys=[3], failures=0)
same(events()[-3:], [("stop", 1), ("stop", 2), ("start", 2)])
advice(refusal(2, "service", "move", "db", 1), "node {} is not ready: see dfsctl health")
configure(3, "")
same(remedy(2, "service", "bring node {} back into service"), ("1",))
ctl("start", 1)
ctl("wait", 1)
configure(1, "")
remedy(2, "service", "add its block to dfsd.conf on another node, and run dfsctl reload there")
for number in (1, 3):
    configure(number, own_block(number))
runs_on(2, standbys=[3, 1])

# A crash of the service moves it, and so does a start that fails.
with told("start.fails", 3):
    os.unlink(f"{CLUSTER}/n2/up")
    record = runs_on(1, failures=2)
same((record["last_failure"]["node"], record["last_failure"]["what"]), (3, "start failed: exit 3"))
same(logged(2, "output: checked"), 3)
reported("warning", "service db: has failed on node 2, 3")
with told("start.fails", 1, 2, 3):
    check("start failed: exit 3" in refusal(1, "service", "move", "db", 2))
    reported("critical", "service db: fails everywhere")
    (_, name) = remedy(
        1, "service", "correct the cause that the log of node {} shows, then run dfsctl service start {}"
    )
eventually(lambda: subprocess.run(command(1, "service", "start", name), check=False).returncode == 0)
healthy(1, 2, 3)

# It keeps its directory through a rename and a move, until it is stopped.
os.rename(f"{A}/db", f"{A}/db.old")
remedy(1, "service", "rename it back, or change the subtree in dfsd.conf")
os.mkdir(f"{A}/db")
target = shown(1)["standbys"][0]
does(1, "service", "move", "db", str(target))
same(get(f"{volume(target)}/row"), b"first")
(name, _) = remedy(1, "service", "to switch to that path, run dfsctl service stop {} && dfsctl service start {}")
shell(1, f"dfsctl service stop {name} && dfsctl service start {name}")
runs_on(2)
same(os.listdir(volume(2)), [])

# Two services never share files, even if no node has both.
os.mkdir(f"{A}/db/inner")
configure(1, block(1, name="inner", subtree="/db/inner"))
remedy(1, "service", "give each service a subtree of its own in dfsd.conf")
os.mkdir(f"{A}/inner")
configure(1, block(1, name="inner", subtree="/inner"))
shows(1, "inner", state="running", node=1)

# A service that no node has is gone.
does(1, "service", "stop", "inner")
configure(1, own_block(1))
eventually(lambda: not shown(2, "inner"))
healthy(1, 2, 3)
