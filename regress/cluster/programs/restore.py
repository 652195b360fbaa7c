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

"""restore.py: the checks of restore.sh, run by nodes.py."""

import json
import os
import shlex
import shutil
import subprocess

import trees
from files import attempt, command, does, inodes, refuses, used
from nodes import CLUSTER, A, check, eventually, get, nowhere, put, same, there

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

# A full quota leaves the old file, and no temporary one.
put(f"{A}/web/big", os.urandom(3 * MIB))
take("big")
put(f"{A}/web/big", b"changed")
changed = get(f"{A}/web/big")
does(1, "quota", "-b", "4M", "/web")
done = attempt(1, "snapshot", "restore", "big", "/web")
check(done.returncode == 1 and b"/web/big: quota exceeded" in done.stderr, done)
eventually(lambda: not leftovers(f"{A}/web"))
check(get(f"{A}/web/big") == changed)
does(1, "quota", "-b", "8M", "/web")
restore("big", "/web")
equal("big", "/web")

# kill -9: what has its name is complete, and stays.
os.mkdir(f"{A}/many")
for number in range(60):
    put(f"{A}/many/{number:02}", os.urandom(MIB // 2))
take("many")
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
        ("/types/22: not a directory", "d", "/d", "/types/22/x"),
        ("usage", "-d", "d", "/none", "/d"),
        ("usage", "d")]:
    refuses(1, message, 1, "snapshot", "restore", *words)
same(set(os.listdir(SNAP)), snapshots)
