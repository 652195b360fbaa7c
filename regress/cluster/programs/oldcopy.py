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

"""oldcopy.py: a distant learner has a whole copy at every step of its resync.  An offline export
reads that copy, and a forced recovery continues from it.  Without the room for it, the learner
waits, and both remedies that health prints let it go on."""

# setup: [ "$(uname -s)" = Linux ] || skip "needs tmpfs"
# setup: command -v strace >/dev/null || skip "no strace"
# setup: export DFSD_DEAD_AFTER=2 DFSD_SEGMENT_MIB=8
# cluster_up 2 -f 1 -j prod -g 'log limit 256M'

import io
import itertools
import json
import os
import shutil
import signal
import subprocess
import tarfile

from advice import remedy, shell
from files import attempt, does
from lockers import TOP as SOURCE
from machines import add_disk, configure, data, needs_namespaces, resize, token
from nodes import CLUSTER, check, eventually, get, put, same
from restarts import ctl, logged, pids

BIN = os.environ["BIN"]
MIB = 1 << 20
TOP = f"{CLUSTER}/n1/mnt"
DB = data(2)
LARGE_DISK = 1024

# The present files, those of each snapshot, and each such pair that the cluster has had.
tree = {}
snapshots = {}
history = []


def note():
    history.append((dict(tree), dict(snapshots)))


def replace(name, size):
    tree[name] = os.urandom(size)
    does(1, "put", f"/{name}", data=tree[name])
    note()


def overwrite(name, offset, size=4000):
    new = os.urandom(size)
    with open(f"{TOP}/{name}", "r+b", buffering=0) as file:
        os.pwrite(file.fileno(), new, offset)
    old = tree[name].ljust(offset, b"\0")
    tree[name] = old[:offset] + new + old[offset + size :]
    note()


def take_snapshot(name):
    does(1, "snapshot", "take", name)
    snapshots[name] = dict(tree)
    note()


def export(*words):
    """The files in the archive.  Status 2 names changes that are not known to be committed."""
    done = subprocess.run([f"{BIN}/dfsctl", *words], capture_output=True, check=False)
    lines = done.stderr.splitlines()
    is_uncertain = done.returncode == 2 and all(b"commit" in line for line in lines)
    check(done.returncode == 0 or is_uncertain, words, done.stderr)
    with tarfile.open(fileobj=io.BytesIO(done.stdout)) as archive:
        files = (member for member in archive if member.isfile() and ".dfsd" not in member.name)
        return {os.path.basename(file.name): archive.extractfile(file).read() for file in files}


def state(*source):
    """The number of the state in `history` that the source has, with its snapshots."""
    listing = subprocess.check_output([f"{BIN}/dfsctl", *source, "-j", "show", "snapshots"])
    names = (snapshot["name"] for snapshot in json.loads(listing)["snapshots"])
    kept = {name: export(*source, "export", "-f", name) for name in names if name in snapshots}
    found = (export(*source, "export"), kept)
    check(found in history, "a state that the cluster never had", source, marker())
    return history.index(found)


def offline():
    return state("-D", DB)


def online():
    eventually(lambda: attempt(2, "status").returncode == 0, "not current")
    return state("-s", f"{CLUSTER}/n2/dfsd.sock")


def marker():
    try:
        return get(f"{DB}/resync").decode()
    except FileNotFoundError:
        return ""


def await_end():
    """The resync ends, and leaves nothing behind."""
    eventually(lambda: not marker(), "the resync does not end")
    names = (name for _, dirs, files in os.walk(DB) for name in dirs + files)
    same([name for name in names if ".kept" in name or name.startswith("resync.undo")], [])


def no_room(node):
    """The megabytes and the file that health on the node names for the waiting learner."""
    return remedy(
        node,
        "resync",
        "free {} MB outside the data directory; "
        "or, to go on without a whole copy until the resync ends, run rm {}",
    )


def free_mib():
    return shutil.disk_usage(DB).free // MIB


def leave_free(mib):
    resize(2, shutil.disk_usage(DB).used // MIB + mib)


def kill_and_save(name):
    """Kills the learner, which must have its old copy, and saves its data directory."""
    ctl("kill", 2)
    same(offline(), outdated, name)
    subprocess.run(["cp", "-a", "--sparse=always", DB, f"{CLUSTER}/{name}"], check=True)


def load(name):
    for entry in os.scandir(DB):
        (shutil.rmtree if entry.is_dir() else os.remove)(entry.path)
    subprocess.run(["cp", "-a", f"{CLUSTER}/{name}/.", DB], check=True)


def stop_restarts():
    """Keeps the parent from starting the next raftd."""
    (parent,) = pids(2, "parent")
    os.kill(parent, signal.SIGSTOP)


def start_until(call, count):
    """Starts the learner, and kills it before it makes a system call for the `count`th time.
    Returns False if it has started without that."""
    trace = f"{CLUSTER}/trace"
    put(trace, b"", os.O_TRUNC)
    tracer = ["strace", "-f", "-o", trace, "-e", f"trace=/^{call}"]
    tracer += ["-e", f"inject=/^{call}:signal=KILL:when={count}"]
    dfsd = [f"{BIN}/dfsd", "-d", "-f", f"{CLUSTER}/n2/conf"]
    script = f"{SOURCE}/regress/cluster/ctl"
    with (
        open(f"{CLUSTER}/n2/log", "a") as log,
        subprocess.Popen(
            ["sh", script, "-d", CLUSTER, "exec", "2", *tracer, *dfsd],
            env={**os.environ, "DFSD_LIBEXEC": BIN},
            stderr=log,
            start_new_session=True,
        ) as process,
    ):
        def was_killed():
            return b"killed by SIGKILL" in get(trace)

        try:
            eventually(lambda: was_killed() or attempt(2, "show", "log").returncode == 0, "no start")
            return was_killed()
        finally:
            os.killpg(process.pid, signal.SIGKILL)


def crash_at_each(call, name):
    """Crashes the start from a saved directory at each such call, and yields after each crash."""
    for count in itertools.count(1):
        load(name)
        if not start_until(call, count):
            check(count > 1, "no such call", call)
            print(f"{name}: killed at {count - 1} calls of {call}")
            return
        same(offline(), outdated, name, call, count)
        yield


def recover():
    ctl("start", 2)
    eventually(lambda: attempt(2, "recover", data=b"prod\n").returncode == 0, "no recovery")


def expect_recovered():
    same(online(), outdated)
    await_end()
    does(2, "put", "/after", data=b"writable")
    does(2, "verify")
    ctl("kill", 2)


def run():
    global outdated
    for number in range(4):
        replace(f"doc{number}", MIB // 4)
    for name in "image", "cut", "removed", "same":
        replace(name, 2 * MIB)
    take_snapshot("before")
    overwrite("image", 5000)
    does(2, "join", "-l", token(1))
    outdated = online()
    same(outdated, len(history) - 1)

    print("the learner misses more than the log limit")
    ctl("kill", 2)
    for number in range(4):
        replace(f"doc{number}", MIB // 2)
    for offset in range(0, 3 * MIB, MIB // 4):
        overwrite("image", offset + 100, 100_000)
    os.truncate(f"{TOP}/cut", 70_000)
    tree["cut"] = tree["cut"][:70_000]
    os.remove(f"{TOP}/removed")
    del tree["removed"]
    replace("new", 3 * MIB)
    take_snapshot("meanwhile")
    missed = json.loads(does(1, "-j", "show", "log"))["last"]

    def is_compacted():
        put(f"{TOP}/large", bytes(range(256)) * (64 << 10), os.O_TRUNC)
        return json.loads(does(1, "-j", "show", "log"))["first"] > missed

    eventually(is_compacted, "the log is still kept")
    os.remove(f"{TOP}/large")

    print("without room it keeps its copy, until it gets the space that health names")
    leave_free(100)
    ctl("start", 2)
    no_room(2)
    kill_and_save("waiting")
    ctl("slow", 8, 2)
    ctl("start", 2)
    needed, _ = no_room(1)
    leave_free(free_mib() + int(needed))
    eventually(lambda: os.path.getsize(f"{DB}/resync.undo") > 2 * MIB, "nothing overwritten")
    kill_and_save("fetching")

    print("files of a snapshot are overwritten during the transfer")
    ctl("start", 2)
    eventually(lambda: b"resync: copying: " in attempt(2, "status").stdout, "no transfer")
    stop_restarts()
    for name in "same", "new", "image":
        overwrite(name, MIB + 10)
    eventually(lambda: marker().startswith("whole"), "the transfer does not end")
    kill_and_save("fetched")
    ctl("cut", 2)
    ctl("start", 2)
    check(marker().startswith("upto"), marker())

    def warns():
        done = attempt(2, "recover", data=b"no\n")
        return b"at most its copy from before" in done.stdout and b"replaying the log" in done.stdout

    eventually(warns, "recover does not say that it goes back")
    kill_and_save("installed")
    ctl("heal")
    ctl("start", 2)
    await_end()
    same(online(), len(history) - 1)
    does(2, "verify")
    ctl("kill", 2)
    same(offline(), len(history) - 1)
    same(logged(2, "continuing in place") + logged(2, "continuing without the old copy"), 0)

    print("or until the administrator gives up that copy")
    load("waiting")
    leave_free(100)
    ctl("start", 2)
    _, path = no_room(2)
    shell(2, f"rm {path}")
    await_end()
    same(online(), len(history) - 1)
    does(2, "verify")
    ctl("kill", 2, 1)

    print("the main site is lost at each step")
    resize(2, LARGE_DISK)
    for name in "waiting", "fetching", "fetched", "installed":
        load(name)
        recover()
        expect_recovered()
    for _ in crash_at_each("rename", "fetched"):
        pass

    print("the recovery crashes at each step")
    load("installed")
    ctl("start", 2)
    stop_restarts()
    eventually(lambda: attempt(2, "recover", data=b"prod\n").returncode == 0, "no recovery")
    kill_and_save("recovering")
    for _ in crash_at_each("rename", "recovering"):
        ctl("start", 2)
        expect_recovered()

    print("an earlier release saves nothing, so its run ends the old copy")
    load("fetching")
    put(f"{DB}/runs", b"%d\n" % (int(get(f"{DB}/runs")) + 1), os.O_TRUNC)
    done = subprocess.run([f"{BIN}/dfsctl", "-D", DB, "export"], capture_output=True, check=False)
    check(done.returncode == 1 and b"a resync is unfinished" in done.stderr, done.stderr)

    print("a salvage continues from the old copy too")
    load("installed")
    salvage = [f"{BIN}/dfsd", "-d", "-S", "prod", "-f", f"{CLUSTER}/n2/conf"]
    report = subprocess.check_output(salvage, env={**os.environ, "DFSD_LIBEXEC": BIN})
    check(b"this node has lost nothing" in report, report)
    ctl("start", 2)
    expect_recovered()


needs_namespaces()
ctl("start", 2)
ctl("stop", 2)
configure(2, without=["mount"])
shutil.rmtree(DB)
add_disk(2, LARGE_DISK)
try:
    ctl("start", 2)
    run()
finally:
    ctl("kill", 2)
    subprocess.run(["umount", "-l", DB], check=True)
