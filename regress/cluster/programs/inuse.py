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

"""inuse.py: without -f, no restore, import or transaction changes a directory that is in use."""

# cluster_up 2
# setup: mkdir -p "$(mnt 1)/top/app/data"
# setup: mount_more 2 "$CLUSTER/vol" 'subtree "/top/app"'

import contextlib
import json
import os
import shlex
import shutil
import subprocess

from advice import advice, refusal, shell
from files import attempt, command, does, listing, refuses
from machines import configure
from nodes import CLUSTER, A, B, check, eventually, get, put, same, there

VOLUME = f"{CLUSTER}/vol"
LARGE = bytes(4 << 20)


def start(node, *words):
    pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
    return subprocess.Popen(command(node, *words), **pipes)


@contextlib.contextmanager
def locked(path):
    """A command runs on node 2 under the lock of the path."""
    with start(2, "lock", path, "sh", "-c", "echo held; cat") as holder:
        same(holder.stdout.readline(), b"held\n")
        yield holder
    same(holder.returncode, 0)


def txn(*statements):
    return ("txn",), "\n".join((*statements, "commit\n")).encode()


def state():
    return listing(1), json.loads(does(1, "-j", "show", "snapshots"))["count"]


def all_refuse(message):
    """Each command that would touch /top/app fails on both nodes, and leaves no trace."""
    before = state()
    for words, data in TOUCHING:
        for node in 1, 2:
            refuses(1, message, node, *words, data=data)
    refuses(1, message, 2, "put", f"{VOLUME}/data/rows")
    same(state(), before)


def reset():
    does(1, "snapshot", "restore", "base", "/top")


os.mkdir(f"{A}/top/app/empty")
os.mkdir(f"{A}/top/apple")
os.symlink("app", f"{A}/top/link")
put(f"{A}/top/app/data/rows", b"base")
does(1, "snapshot", "take", "base")
archive = does(1, "export", "/top/app")
put(f"{A}/top/app/data/rows", b"next")
INCREMENTS = [
    (("import", "-i", path), does(1, "export", "-i", "base", path))
    for path in ("/top", "/top/app", "/top/app/data")
]
does(1, "snapshot", "take", "next")
reset()

TOUCHING = [
    (("put", "/top/app/data/rows"), b"put"),
    (("put", "/top/app/new"), LARGE),
    (("rm", "/top/app/data/rows"), b""),
    (("rm", "/top/app/empty"), b""),
    *((("rm", "-r", path), b"") for path in ("/top", "/top/app", "/top/app/data", "/top/app/data/rows")),
    (("rm", "-rf", "/top"), b""),
    txn("mkdir /top/apple/fine", "mkdir /top/app/new"),
    txn("rename /top/app/data /top/out"),
    txn("rename /top/apple /top/app/in"),
    txn("rename /top/app /top/old"),
    txn("rename /top/apple /top/app exchange"),
    txn("rename /top /moved", "rm /moved/app/data/rows"),
    (("import", "/top/app/new"), archive),
    *INCREMENTS,
    *((("snapshot", "restore", "next", *paths), b"") for paths in (
        ["/"], ["/top"], ["/top/app"], ["/top/app/data/rows"], ["/top/apple", "/top/app/a/b"],
    )),
]

with locked(VOLUME) as holder:
    all_refuse(f"/top/app is in use by dfsctl lock, process {holder.pid} on node 2")
    printed = attempt(1, "-I", "snapshot", "restore", "-n", "next", "/top")
    check(printed.returncode == 0 and b"/top/app is in use" in printed.stderr, printed)

    # Neighbours, reads and conditions are free.
    does(1, "put", "/top/apple/file")
    does(1, "rm", "/top/link")
    does(1, "import", "/top/new", data=archive)
    does(1, "snapshot", "restore", "next", "/top/app", "/top/app.old")
    does(1, "txn", data=b"if /top/app/data/rows exists\nrename /top/new /top/newer\ncommit\n")

    # A lock on another directory excuses nothing, even if that one is above.
    inner = command(1, "put", "/top/app/new")
    for path in "/top/apple", "/top", "/top/app/data":
        refuses(1, "/top/app is in use", 1, "lock", path, *inner)

    # The directory stays in use under a new name.
    os.rename(f"{A}/top/app", f"{A}/top/renamed")
    refuses(1, "/top/renamed is in use", 1, "rm", "/top/renamed/data/rows")
    does(1, "txn", data=b"mkdir /top/app\ncommit\n")
    os.rename(f"{A}/top/renamed", f"{A}/top/app")

    advice(refusal(1, "rm", "/top/app/empty"), ", or add -f")
    _, _, _, _, wrapper = advice(
        refusal(1, "rm", "-rf", "/top/app/empty"),
        "{}: {} is in use by dfsctl lock, process {} on node {}: nothing has changed: "
        "stop that command on all nodes, or run this one under dfsctl lock {}",
    )
shell(1, f"dfsctl lock {wrapper} {shlex.join(command(1, 'rm', '/top/app/empty'))}")
reset()

# With -f, each kind of command goes ahead.
with locked("/top/app"):
    does(1, "import", "-fi", "/top/app", data=INCREMENTS[1][1])
    same(get(f"{A}/top/app/data/rows"), b"next")
    does(1, "snapshot", "restore", "-f", "base", "/top/app")
    same(get(f"{A}/top/app/data/rows"), b"base")
    does(1, "import", "-f", "/top/app/new", data=archive)
    does(1, "put", "-f", "/top/app/put")
    does(1, "txn", "-f", data=b"rename /top/app/put /top/app/txn\ncommit\n")
    refuses(2, "condition failed", 1, "rm", "-f", "-c", "1.1", "/top/app/txn")
    does(1, "rm", "-f", "/top/app/txn")
reset()

# The caller's own locks do not count, however they are nested, and on whichever node.
inner = command(1, "put", "/top/app/data/own")
does(2, "lock", "/top/app", *inner)
does(1, "lock", "/", *command(1, "lock", "/top/app", *command(2, "lock", "/top/apple", *inner)))
# The dfsctl lock of release 0.4.0 passes only the fencing token.
does(1, "lock", "/top/app", "env", "-u", "DFSD_LOCKS", *inner)
# One log entry can grant two locks, so a token with another process ID is another lock.
other = ["sh", "-c", 'DFSD_LOCKS=$DFSD_LOCK_FENCE.1 exec "$@"', "sh", *inner]
refuses(1, "is in use", 1, "lock", "/top/app", *other)
reset()

# A lock on a file guards no directory.
with locked("/top/app/data/rows"):
    does(1, "put", "/top/app/data/new")
reset()

# Nor does the lock of a hook, which its node keeps between the runs.
configure(2, "hook once {", 'on change "/top/apple"', 'lock "/top/app"', 'run "true"', "user root", "}")
does(2, "reload")
eventually(lambda: json.loads(does(1, "-j", "show", "locks"))["locks"], "no lock")
does(1, "import", "/top/app/new", data=archive)
reset()
configure(2, without=["hook"])
does(2, "reload")

# A lock that is taken while a command reads its input counts too.  The write returns only when
# dfsctl has read most of it, which is after the first check.
put(f"{A}/top/app/data/large", os.urandom(len(LARGE)))
increment = does(1, "export", "-i", "base", "/top/app")
reset()
for words, data in (("put", "/top/app/new"), LARGE), (("import", "-i", "/top/app"), increment):
    with start(1, *words) as slow:
        slow.stdin.write(data[:-1024])
        slow.stdin.flush()
        with locked("/top/app"):
            _, said = slow.communicate(data[-1024:])
    check(slow.returncode == 1 and b"/top/app is in use" in said, words, said)

# Nobody gets a lock through a mount whose directory has been renamed, not even an earlier waiter.
RENAMED = "the directory of its mount has been renamed"
with locked(VOLUME):
    waiter = start(2, "lock", VOLUME, "touch", f"{B}/ran")
    eventually(lambda: len(json.loads(does(1, "-j", "show", "locks"))["locks"]) == 2, "no waiter")
    os.rename(f"{A}/top/app", f"{A}/top/old")
    refuses(69, RENAMED, 2, "lock", VOLUME, "true")
    does(1, "import", "/top/app", data=archive)
    refuses(69, RENAMED, 2, "lock", f"{VOLUME}/data", "true")
_, said = waiter.communicate()
check(waiter.returncode == 69 and RENAMED.encode() in said and not there(f"{B}/ran"), said)
does(2, "lock", "/top/old", "true")
does(1, "txn", data=b"rename /top/old /top/app exchange\ncommit\n")
does(2, "lock", VOLUME, "true")


def state_of_service():
    services = json.loads(does(1, "-j", "show", "services"))["services"]
    return services and services[0]["state"]


# A service is the other user of a directory.  Its stop command waits while `gate` exists.
gate = f"{CLUSTER}/gate"
reset()
os.mkdir(f"{CLUSTER}/service")
configure(
    2,
    'service "app" {',
    f'mount "{CLUSTER}/service" subtree "/top/app"',
    # A busy machine pauses for seconds.
    "lease 20",
    'start "true"',
    f'stop "while [ -e {gate} ]; do sleep 0.1; done"',
    "}",
)
does(2, "reload")
eventually(lambda: state_of_service() == "running", "not running")
RUNNING = "/top/app is in use by service app on node 2"
all_refuse(RUNNING)
# A lock is no way around that, because it is refused itself.
locked = attempt(1, "lock", "/top/app", *command(1, "put", "/top/app/new"))
same((locked.returncode, b"belongs to a service" in locked.stderr), (69, True), locked)
check(not os.path.exists(f"{A}/top/app/new"))
does(1, "put", "/top/apple/file")
does(1, "put", "-f", "/top/app/forced")

# It counts until its stop command has ended.
put(gate, b"")
with start(1, "service", "stop", "app") as stopping:
    eventually(lambda: state_of_service() == "stopping", "not stopping")
    refuses(1, RUNNING, 1, "snapshot", "restore", "base", "/top")
    os.unlink(gate)
same(stopping.returncode, 0)
reset()

# It counts while it has no node, as between two holders.
does(1, "drain", "2")
with start(1, "service", "start", "app"):
    eventually(lambda: state_of_service() == "waiting", "not waiting")
    refuses(1, "in use by service app: ", 1, "snapshot", "restore", "next", "/top/app")

    # It would start as soon as a restore had created its directory.  An import is atomic.
    shutil.rmtree(f"{A}/top/app")
    for path in "/top", "/top/app", "/top/app/data":
        refuses(1, "service app would start before", 1, "snapshot", "restore", "next", path)
    does(1, "snapshot", "restore", "next", "/top/apple")
    does(1, "import", "/top/app", data=archive)
    refuses(1, "in use by service app: ", 1, "put", "/top/app/new")
    does(1, "undrain", "2")
eventually(lambda: state_of_service() == "running", "not running")

# It keeps its directory under a new name.
os.rename(f"{A}/top/app", f"{A}/top/renamed")
restore = ("snapshot", "restore", "next", "/top")
_, reason, name = advice(
    refusal(1, *restore).replace(", or add -f", ""),
    "{}: {}: nothing has changed: run dfsctl service stop {}",
)
same(reason, "/top: /top/renamed is in use by service app on node 2")
shell(1, f"dfsctl service stop {name}")
does(1, *restore)
does(1, "service", "start", "app")
same(get(f"{CLUSTER}/service/data/rows"), b"next")
