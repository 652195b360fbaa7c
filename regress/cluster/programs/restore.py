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

"""restore.py: dfsctl snapshot restore brings back every attribute, leaves unchanged files alone,
can be undone as it says, and can be repeated after kill -9.  It fits into a tight quota or does
not start, and says what it destroys."""

# cluster_up 3
# setup: mount_more 1 "$CLUSTER/snap" "snapshots yes"
# setup: mount_more 2 "$CLUSTER/web" 'subtree "/web"'
# time limit: 300
# afterwards: must_trees_equal d

import contextlib
import fcntl
import json
import os
import shlex
import shutil
import sqlite3
import subprocess
import sys

import trees
from advice import advice, refusal
from files import attempt, command, does, inodes, refuses, used
from lockers import ctl
from nodes import CLUSTER, A, B, check, eventually, get, nowhere, put, same, there

SNAP, WEB, MIB = f"{CLUSTER}/snap", f"{CLUSTER}/web", 1 << 20

def take(name):
    does(1, "snapshot", "take", name)

def undo_words(output):
    check(output.startswith(b"to undo: dfsctl snapshot restore "), output)
    return shlex.split(output.decode())[5:]

def restore(*words):
    """Returns the arguments that undo it."""
    return undo_words(does(1, "snapshot", "restore", *words))

def preview(*words):
    return does(1, "snapshot", "restore", "-n", *words).decode().splitlines()

def says(*words):
    """Restores, and returns the text that -I adds on stderr."""
    done = attempt(1, "-Iy", "snapshot", "restore", *words)
    same(done.returncode, 0, done)
    return done.stderr.decode()

def logs(*words):
    """Restores with nothing on stderr, and returns the line of the audit log."""
    done = attempt(1, "snapshot", "restore", *words)
    same((done.returncode, done.stderr), (0, b""))
    return get(f"{CLUSTER}/n1/log").decode().split("audit: ")[-1].splitlines()[0]

def snapshot_names(is_wanted=lambda _: True):
    listed = json.loads(does(1, "-j", "show", "snapshots"))["snapshots"]
    return {snapshot["name"] for snapshot in listed if is_wanted(snapshot)}

def refused(message, *words):
    """The restore fails with this message, changes nothing and takes no snapshot."""
    before = does(1, "-j", "ls", "-R", words[-1]), snapshot_names()
    done = attempt(1, "snapshot", "restore", *words)
    check(done.returncode == 1 and message.encode() in done.stderr, done)
    same(bool(done.stdout), "-n" in words, done)
    same(does(1, "-j", "ls", "-R", words[-1]), before[0])
    check(snapshot_names() <= before[1])

def usage(path):
    quota = json.loads(does(1, "-j", "quota", path))["quotas"][0]
    return quota["used_bytes"], quota["used_inodes"]

def equal(snapshot, path, to=None):
    same(trees.differences(f"{SNAP}/{snapshot}{path}", A + (to or path)), [])

def quotas():
    found = json.loads(does(1, "-j", "quota"))["quotas"]
    return {quota["path"]: quota["limit_bytes"] for quota in found if quota["path"] != "/"}

def leftovers(path):
    return [name for name in os.listdir(path) if name.startswith(".dfsd-restore-")]

# A removed directory keeps its quota until it is freed, 100 ms later.  A snapshot that is taken in
# between must stay usable.  A loaded machine may miss that interval, hence the rounds.
for name in ("orphan1", "orphan2", "orphan3"):
    os.makedirs(f"{A}/removed/limited")
    does(1, "quota", "-b", "8M", "/removed/limited")
    shutil.rmtree(f"{A}/removed")
    take(name)
    eventually(lambda: used(1)[1] == 1)
    restore(name, "/")
    does(1, "export", "-f", name)

# rm -rf.
trees.make(f"{A}/t")
take("made")
subprocess.run(["rm", "-rf", f"{A}/t"], check=True)
same(preview("made", "/t")[0], "+ /t")
check(not there(f"{A}/t"))
undo = restore("made", f"{A}/t")
equal("made", "/t")
before = inodes(f"{A}/t")
same(preview("made", "/t"), [])
restore("made", "/t")
same(inodes(f"{A}/t"), before)
restore(*undo)
check(not there(f"{A}/t"))

# Every kind of change, and back again; the root directory; a copy.
restore("made", "/t")
take("first")
trees.change(f"{A}/t")
take("changed")
undo = restore("first", "/")
equal("first", "/")
restore(*undo)
equal("changed", "/")
restore("made", "/t", "/copy")
equal("made", "/t", "/copy")

# Each type becomes each other type.  Nothing is written through a symbolic link.
os.mkdir(f"{A}/outside")
def make_dir(path):
    os.mkdir(path)
    put(f"{path}/inner", b"inner")
kinds = [make_dir, lambda p: put(p, b"file"), lambda p: os.symlink("../outside", p), os.mkfifo]
for shift in (0, 1):
    shutil.rmtree(f"{A}/types", ignore_errors=True)
    os.mkdir(f"{A}/types")
    for pair in [(a, b) for a in range(4) for b in range(4)]:
        kinds[pair[shift]](f"{A}/types/{pair[0]}{pair[1]}")
    take(f"types{shift}")
restore("types0", "/types")
equal("types0", "/types")
same(os.listdir(f"{A}/outside"), [])
restore("types1", "/types/01")
same(get(f"{A}/types/01"), b"file")

# Only what has changed is replaced, even if its size and time are the same.
os.mkdir(f"{A}/d")
for name in ("chmod", "same", "sly", "link2", "split1", "joined1"):
    put(f"{A}/d/{name}", name.encode() * 1000)
os.link(f"{A}/d/link2", f"{A}/d/link1")
os.link(f"{A}/d/split1", f"{A}/d/split2")
shutil.copy2(f"{A}/d/joined1", f"{A}/d/joined2")
take("d")
before, old = inodes(f"{A}/d"), os.stat(f"{A}/d/sly")
put(f"{A}/d/sly", b"S")
os.utime(f"{A}/d/sly", ns=(old.st_atime_ns, old.st_mtime_ns))
os.chmod(f"{A}/d/chmod", 0o600)
for name in ("link1", "split2", "joined2"):
    os.unlink(f"{A}/d/{name}")
shutil.copy2(f"{A}/d/split1", f"{A}/d/split2")
os.link(f"{A}/d/joined1", f"{A}/d/joined2")
put(f"{A}/d/extra", b"")
same(preview("d", "/d"), ["M /d", "M /d/chmod", "- /d/extra", "M /d/joined2", "+ /d/link1",
                          "M /d/sly", "M /d/split2"])
restore("d", "/d")
equal("d", "/d")
same({name for name, ino in inodes(f"{A}/d").items() if before[name] != ino}, {"sly", "joined2"})

# Missing parents and their quota; a mount of the restored directory.
os.makedirs(f"{A}/web/it's here/sub")
os.chown(f"{A}/web", 12, 34)
put(f"{A}/web/it's here/sub/f", b"page")
does(1, "quota", "-b", "8M", "/web")
take("web")
eventually(lambda: there(f"{WEB}/it's here/sub/f"))
for path in ("/web/it's here/sub/f", "/"):
    shutil.rmtree(f"{A}/web")
    nowhere("web")
    restore("web", path)
    same((os.stat(f"{A}/web").st_uid, quotas()), (12, {"/web": 8 * MIB}))
    eventually(lambda: there(f"{WEB}/it's here/sub/f"))
shutil.rmtree(f"{WEB}/it's here")
restore(*restore("web", "/web/it's here/sub"))
same(os.listdir(f"{A}/web"), [])
restore("web", "/web")
eventually(lambda: there(f"{WEB}/it's here/sub/f"))
put(f"{WEB}/new", b"new")

# What a restore destroys, and slips.
os.makedirs(f"{A}/slip/www")
for name in ("www/index", "www/same", "mail"):
    put(f"{A}/slip/{name}", b"x" * 1024)
take("slip")
check(logs("slip", "/slip").endswith(": ok"))
put(f"{A}/slip/www/index", b"y" * 2048)
check("/slip/www: restoring it from snapshot slip removes 0 files (0B) and replaces 1 file (2.0K)"
      in logs("slip", "/slip/www"))
check("/slip: replacing all of it by /slip/www of snapshot slip removes 4 files (3.0K)"
      in logs("slip", "/slip/www", f"{A}/slip/"))
for option in (["-n"], []):
    check("/slip/tmp/x/rescue: this path is in the cluster's file system"
          in says(*option, "slip", "/slip/www", "/slip/tmp/x/rescue"))
check("this path is in the cluster's" in logs("slip", "/slip/www", "/slip/var/rescue"))

# Locks of another node are named if their files are replaced or removed.
if sys.platform == "linux":
    restore("slip", "/slip")
    with contextlib.ExitStack() as stack:
        for name in ["www/index", "www/same", *(f"www/z{number}" for number in range(110))]:
            put(f"{B}/slip/{name}", b"" if name == "www/same" else b"locked")
            fcntl.flock(stack.enter_context(open(f"{B}/slip/{name}")), fcntl.LOCK_EX)
        printed = says("-n", "slip", "/slip")
        same(printed.count("locked by"), 111)
        for text in printed, logs("slip", "/slip"):
            check(f"/slip/www/index: locked by process {os.getpid()} on node 2" in text, text)
            check("/same" not in text and "111 locked files" in text, text)

# An open SQLite database is refused, whichever of its files would be replaced, removed or created.
if sys.platform == "linux":
    os.mkdir(f"{B}/app")
    for name in ("upload", "a.db-journal", "other-wal"):
        put(f"{B}/app/{name}", b"")
    take("no-db")
    os.unlink(f"{B}/app/a.db-journal")
    IN_USE = f"/app/a.db: SQLite database in use by process {os.getpid()} on node 2"
    with contextlib.closing(sqlite3.connect(f"{B}/app/a.db", isolation_level=None)) as db:
        db.executescript("pragma journal_mode=wal; create table t(n); insert into t values(1)")
        take("db")
        db.execute("insert into t values(2)")
        check("M /app/a.db" not in preview("db", "/app"))
        same(says("-n", "db", "/app").count(IN_USE), 1)
        for words in (["db", "/app"], ["db", "/app/a.db-wal"], ["-d", "no-db", "/app/a.db"],
                      ["-d", "no-db", "/app/a.db-shm"], ["no-db", "/app/upload", "/app/a.db"]):
            refused(IN_USE, *words)
        done = attempt(1, "snapshot", "restore", "no-db", "/app/a.db-journal")
        check(done.returncode == 1 and IN_USE.encode() in done.stderr, done)
        for name in ("upload", "other-wal"):
            put(f"{B}/app/{name}", b"changed")
            logs("db", f"/app/{name}")
        logs("db", "/app", "/app.old")
        same(db.execute("select count(*) from t").fetchone(), (2,))
        advice(refusal(1, "snapshot", "restore", "db", "/app"),
               "a database is in use: nothing has changed: stop its programs, or add -f")
        check(IN_USE in logs("-f", "db", "/app"))
    logs("db", "/app")
    with contextlib.closing(sqlite3.connect(f"{B}/app/a.db")) as db:
        same(db.execute("select count(*) from t").fetchone(), (1,))
    for path in ("app", "app.old"):
        shutil.rmtree(f"{B}/{path}")

# A path that leads through a symbolic link is refused, and the target is named.
os.makedirs(f"{A}/site/v1")
os.mkdir(f"{A}/site/was-dir")
put(f"{A}/site/v1/page", b"page")
os.symlink("v1", f"{A}/site/current")
take("site")
LINK = "/site/current: symbolic link to v1"
for path in ("/site/current/", f"{A}/site/current//", "/site/current/page"):
    for words in (["snapshot", "restore", "site", path], ["snapshot", "restore", "-d", "site", path],
                  ["snapshot", "restore", "site", path, "/site/copy"],
                  ["snapshot", "restore", "site", "/site/v1", path],
                  ["snapshot", "diff", "site", path], ["export", path],
                  ["export", "-f", "site", path], ["mirror", path, f"{CLUSTER}/mirror"]):
        refuses(1, LINK, 1, *words)
# Without a slash it is the link itself.  A directory that has become a link can be restored.
os.unlink(f"{A}/site/current")
os.rmdir(f"{A}/site/was-dir")
os.symlink("v1", f"{A}/site/was-dir")
same(does(1, "snapshot", "diff", "site", "/site/current"), b"- /site/current\n")
restore("site", "/site/current")
same(os.readlink(f"{A}/site/current"), "v1")
does(1, "export", "/site/current")
same(does(1, "snapshot", "diff", "site", "/site/was-dir/"), b"- /site/was-dir\n+ /site/was-dir\n")
undo = restore("site", "/site/was-dir/")
equal("site", "/site/was-dir")
restore(*undo)
same(os.readlink(f"{A}/site/was-dir"), "v1")

# With a slash, a link that has changed in any way is the link itself too.
CURRENT = f"{A}/site/current"
for change, changes in (
        (lambda: os.symlink("v2", CURRENT), ["M"]), (lambda: os.symlink("v1", CURRENT), ["M"]),
        (lambda: None, ["-"]), (lambda: os.mkdir(CURRENT), ["-", "+"])):
    os.unlink(CURRENT)
    change()
    same(does(1, "snapshot", "diff", "site", f"{CURRENT}/").decode(),
         "".join(f"{sign} /site/current\n" for sign in changes))
    restore(*restore("site", f"{CURRENT}/", "/site/copy"))
    restore(*restore("site", f"{CURRENT}/"))
    restore("site", f"{CURRENT}/")
    same(os.readlink(CURRENT), "v1")
    refuses(1, LINK, 1, "snapshot", "restore", "site", f"{CURRENT}/")

# Under a tight quota, replaced and removed files make room.  Zeros and holes need none.
os.mkdir(f"{A}/q")
does(1, "quota", "-b", "8M", "/q")
put(f"{A}/q/box", os.urandom(2 * MIB))
put(f"{A}/q/inline", b"inline")
os.link(f"{A}/q/box", f"{A}/q/link")
put(f"{A}/q/zeros", bytes(2 * MIB))
os.truncate(f"{A}/q/zeros", 1 << 30)
take("q")
NEED = 2 * MIB + 4096
def damage():
    for name in os.listdir(f"{A}/q"):
        os.unlink(f"{A}/q/{name}")
    eventually(lambda: usage("/q") == (0, 1))
    put(f"{A}/q/box", os.urandom(MIB))
    put(f"{A}/q/other", os.urandom(MIB))
    does(1, "ls", "/q")
def is_restored():
    names = ("box", "inline", "link")
    return (all(get(f"{A}/q/{name}") == get(f"{SNAP}/q/q/{name}") for name in names)
            and sorted(os.listdir(f"{A}/q")) == [*names, "zeros"])
damage()
does(1, "quota", "-b", str(NEED - 4096), "/q")
refused("/q: quota exceeded: the restore needs", "q", "/q")
refused(f"({NEED - 4096} bytes) are free", "-n", "q", "/q")
does(1, "quota", "-b", str(NEED), "-i", "3", "/q")
refused("/q: quota exceeded: the restore needs up to 3 inodes, but 2 inodes are free", "q", "/q")
does(1, "quota", "-i", "4", "/q")
undo = restore("q", "/q")
check(is_restored())
restore(*undo)
same(sorted(os.listdir(f"{A}/q")), ["box", "other"])

# The global quota counts as well.
does(1, "quota", "-b", "8M", "-i", "100", "/q")
damage()
total = used(1)[0]
does(1, "quota", "-b", str(total - MIB), "/")
refused("dfsctl: /: quota exceeded", "q", "/q")
does(1, "quota", "-b", str(total + 4096), "/")
restore("q", "/q")
check(is_restored())
does(1, "quota", "-b", "1T", "/")

# While a node is down, removed files keep their quota.
damage()
does(1, "quota", "-b", "3M", "/q")
ctl("stop", 3)
eventually(lambda: b" down" in attempt(1, "show", "peers").stdout)
refused("removed files count while node 3 is down", "q", "/q")
(down,) = advice(refusal(1, "snapshot", "restore", "q", "/q"),
                 "removed files count while node {} is down: start it, or raise")
ctl("start", down)
ctl("wait", down)
eventually(lambda: b" down" not in attempt(1, "show", "peers").stdout)
restore("q", "/q")
check(is_restored())
does(1, "quota", "-b", "8M", "/q")

# A file that has lost one of its names needs no copy.
os.mkdir(f"{A}/q/links")
os.link(f"{A}/q/box", f"{A}/q/links/box")
take("links")
os.unlink(f"{A}/q/box")
does(1, "quota", "-b", "1M", "/q")
restore("links", "/q")
equal("links", "/q")

# A quota that shrinks during the restore leaves the old file and no temporary one.  The source
# is held until the restore is repeated.
put(f"{A}/web/big", os.urandom(3 * MIB))
take("big")
put(f"{A}/web/big", b"changed")
changed, known = get(f"{A}/web/big"), snapshot_names()
# A full pipe stops dfsctl at the undo command.
pipe, pipe_input = os.pipe()
os.set_blocking(pipe_input, False)
with contextlib.suppress(BlockingIOError):
    while True:
        os.write(pipe_input, b"\n")
os.set_blocking(pipe_input, True)
with subprocess.Popen(command(1, "snapshot", "restore", "big", "/web"), stdout=pipe_input,
                      stderr=subprocess.PIPE) as stopped, open(pipe, "rb") as output:
    os.close(pipe_input)
    eventually(lambda: snapshot_names() != known)
    does(1, "quota", "-b", "4M", "/web")
    output.read()
    text = stopped.stderr.read()
check(stopped.returncode == 1 and b"/web/big: quota exceeded" in text, text)
check(b"keep the snapshots big and before-restore-" in text, text)
advice(text, "raise the quota, then repeat the restore")
eventually(lambda: not leftovers(f"{A}/web"))
check(get(f"{A}/web/big") == changed)
same(snapshot_names(lambda s: s["held"]), {"big"})
does(1, "quota", "-b", "8M", "/web")
restore("big", "/web")
equal("big", "/web")
same(snapshot_names(lambda s: s["held"]), set())

# kill -9: what has its name is complete, and stays.
os.mkdir(f"{A}/many")
for number in range(60):
    put(f"{A}/many/{number:02}", os.urandom(MIB // 2))
take("many")
# Overwritten files are copied, which leaves time for the kill.
for number in range(0, 60, 2):
    put(f"{A}/many/{number:02}", b"changed")
shutil.rmtree(f"{A}/many")
with subprocess.Popen(command(1, "snapshot", "restore", "many", "/many"),
                      stdout=subprocess.PIPE) as killed:
    undo = undo_words(killed.stdout.readline())
    while killed.poll() is None and attempt(1, "ls", "/many/00").returncode:
        pass
    killed.kill()
does(1, "put", "/barrier")
before = {name: ino for name, ino in inodes(f"{A}/many").items() if name.isdigit()}
print(f"killed after {len(before)} of 60 files")
restore("many", "/many")
equal("many", "/many")
check(before.items() <= inodes(f"{A}/many").items())
restore(*undo)
check(not there(f"{A}/many"))

# Mistakes take no snapshot, and no restore has dropped one.
snapshots = set(os.listdir(SNAP))
check(snapshots >= {"made", "first", "changed", "d", "web", "big", "many"}, snapshots)
for message, *words in [
        ("/d: not found in snapshot made", "made", "/d"),
        ("no such snapshot", "never", "/d"),
        ("must not contain . or ..", "d", "/d/.."),
        ("/d: is a directory", "d", "/d/same", "/d"),
        ("/types/11: not a directory", "d", "/d", "/types/11/x"),
        ("/types/22: symbolic link to ../outside", "d", "/d", "/types/22/x"),
        ("usage", "-d", "d", "/none", "/d"),
        ("usage", "d")]:
    refuses(1, message, 1, "snapshot", "restore", *words)
same(set(os.listdir(SNAP)), snapshots)

# A restore and its undo work with the most snapshots that a user may take.
number = 0
while not attempt(1, "snapshot", "take", f"s{number}").returncode:
    number += 1
check(len(snapshot_names()) >= 256)
restore(*restore("many", "/many/00"))
