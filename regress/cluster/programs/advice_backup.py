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

"""advice_backup.py: the advice of export, import, mirror and snapshot restore leads to the intended
result, and loses no file."""

# cluster_up 1 -g 'reserve 64M'
# setup: tiny_disks_up 256
# time limit: 5 * LIMIT

import fcntl
import gzip
import io
import json
import lzma
import os
import pty
import re
import shutil
import signal
import struct
import subprocess
import tarfile

import trees
from advice import advice, fill, healthy, refusal, shell
from files import attempt, command, does, local
from nodes import CLUSTER, A, check, eventually, get, put, same, there, tries
from tars import member, tar

MIB = 1 << 20
SMALL = tar(member("f", data=b"contents"))


def make(top, **sizes):
    """Creates a directory with files of these sizes, and returns their contents by name."""
    os.makedirs(A + top)
    files = {name: os.urandom(size) for name, size in sizes.items()}
    for name, contents in files.items():
        put(f"{A}{top}/{name}", contents)
    return files


def has(top, files):
    same(sorted(os.listdir(A + top)), sorted(files), top)
    check(all(get(f"{A}{top}/{name}") == files[name] for name in files), "differs", top)


def take(name):
    does(1, "snapshot", "take", name)


def drop(name):
    """The command that has used the snapshot may have ended only just now."""

    def is_dropped():
        attempt(1, "snapshot", "drop", name)
        return name not in snapshots()

    eventually(is_dropped, name)


def discard(*tops):
    """Frees the space of these directories, and drops all snapshots but "base"."""
    for top in tops:
        shutil.rmtree(A + top)
    for name in snapshots() - {"base"}:
        drop(name)


def restore(*words):
    return does(1, "snapshot", "restore", *words).decode()


def not_restored(*words):
    return refusal(1, "snapshot", "restore", *words)


def snapshots():
    listed = json.loads(does(1, "-j", "show", "snapshots"))["snapshots"]
    return {snapshot["name"] for snapshot in listed}


def extracted(archive, name):
    with tarfile.open(fileobj=io.BytesIO(archive)) as reader:
        return reader.extractfile(name).read()


def on_terminal(stream, *words):
    """The error message of a command whose stdin or stdout is a terminal."""
    master, terminal = pty.openpty()
    done = subprocess.run(
        command(1, *words), stderr=subprocess.PIPE, check=False, **{stream: terminal}
    )
    os.close(master)
    os.close(terminal)
    same(done.returncode, 1, done)
    return done.stderr


def disturbed_restore(disturb, *words):
    """Calls disturb() between the checks of a restore and its first change, which must make it
    fail.  Returns its undo command and its error message."""
    known = snapshots()
    reader, writer = os.pipe()
    # A full pipe stops dfsctl when it prints the undo command.
    os.write(writer, b"\n" * fcntl.fcntl(writer, fcntl.F_SETPIPE_SZ, 1))
    words = command(1, "snapshot", "restore", *words)
    with (
        subprocess.Popen(words, stdout=writer, stderr=subprocess.PIPE) as process,
        open(reader) as output,
    ):
        os.close(writer)
        eventually(lambda: process.poll() or any("before-" in name for name in snapshots() - known))
        if process.poll():
            check(False, "refused", process.stderr.read())
        disturb()
        undo = output.read().split("to undo: ")[1]
        errors = process.stderr.read()
    same(process.returncode, 1, errors)
    return undo, errors


def free():
    found = os.statvfs(A)
    return found.f_bfree * found.f_frsize


def fill_up():
    """Takes all but a megabyte or two of the file system."""
    with open(f"{A}/ballast", "ab") as ballast:
        while free() > 2 * MIB:
            os.posix_fallocate(ballast.fileno(), os.fstat(ballast.fileno()).st_size, free() // 2)


print("an import to the root fails halfway, and another program has written there")
# The name of the import's own directory is taken, so that this member cannot be moved.
clashing = tar(member(".a", data=b"a"), member(".dfsd-import.00000000", data=b"b"))
printed = refusal(1, "import", "/", data=clashing)
fill(1)
advice(printed, ": imported in part: import to a new path")
does(1, "import", "/whole", data=clashing)
has("/whole", {".a": b"a", ".dfsd-import.00000000": b"b"})

print("the destination of an import is taken")
advice(refusal(1, "import", "/", data=SMALL), "{}: import to a new path")
advice(refusal(1, "import", "/whole", data=SMALL), "exists: import to a new path")
does(1, "import", "/new", data=SMALL)
has("/new", {"f": b"contents"})
# The staging directory for the name "a".
mine = make("/in/.dfsd-import.c1d04330", letter=10)
(name,) = advice(refusal(1, "import", "/in/a", data=SMALL), "{} is in the way: rename it")
os.rename(f"{A}/in/{name.split()[-1]}", f"{A}/in/mine")
does(1, "import", "/in/a", data=SMALL)
has("/in/a", {"f": b"contents"})
has("/in/mine", mine)

print("terminals, full archives and increments")
files = make("/site", page=10)
take("base")
files |= {"large": os.urandom(MIB)}
put(f"{A}/site/large", files["large"])
advice(on_terminal("stdout", "export", "/site"), "stdout: is a terminal: redirect the archive")
shell(1, f"dfsctl export -f base /site >{CLUSTER}/full")
advice(on_terminal("stdin", "import", "/copy"), "stdin: is a terminal: redirect it from an archive")
advice(
    refusal(1, "import", "-i", "/new", data=get(f"{CLUSTER}/full")),
    "is not an increment: import it without -i",
)
shell(1, f"dfsctl import /copy <{CLUSTER}/full")
increment = does(1, "export", "-i", "base", "/site")
advice(refusal(1, "import", "/copy", data=increment), "is an increment: apply it with import -i")
does(1, "quota", "-b", "64K", "/copy")
path, need, _ = advice(
    refusal(1, "import", "-i", "/copy", data=increment),
    "{}: quota exceeded: the increment needs {}, but {} are free: raise the quota",
)
limit = (64 << 10) + int(re.search(r"(\d+) bytes", need)[1])
does(1, "quota", "-b", str(limit), path.split()[-1])
does(1, "import", "-i", "/copy", data=increment)
has("/copy", files)
does(1, "quota", "-d", "/copy")
files = make("/later", page=10)
path, _ = advice(
    refusal(1, "export", "-i", "base", "/later"),
    "{}: not in snapshot {}, or of another type there: make a full export",
)
same(extracted(does(1, "export", path.split()[-1]), "./page"), files["page"])

print("archives that import cannot read")
twice = gzip.compress(gzip.compress(SMALL))
(program,) = advice(
    refusal(1, "import", "/twice", data=twice), "compressed with {}: decompress it to a file first"
)
shell(1, f"{program} -d >{CLUSTER}/once; dfsctl import /twice <{CLUSTER}/once", twice)
has("/twice", {"f": b"contents"})
wide = bytearray(lzma.compress(SMALL, lzma.FORMAT_ALONE, preset=0))
struct.pack_into("<I", wide, 1, 256 * MIB)
advice(
    refusal(1, "import", "/wide", data=wide),
    "needs a window of more than {} MiB: decompress it to a file first",
)
shell(1, f"dfsctl import /wide <{local('plain', lzma.decompress(wide))}")
has("/wide", {"f": b"contents"})
files = make("/long", f=30_000)
volumes = ["-f", f"{CLUSTER}/volume1", "-f", f"{CLUSTER}/volume2"]
subprocess.run(["tar", "-cM", "--format=pax", "-L20", *volumes, "-C", f"{A}/long", "f"], check=True)
advice(
    refusal(1, "import", "/joined", data=get(volumes[-1])),
    "continues another volume: extract all volumes with tar -M",
)
os.mkdir(f"{A}/joined")
subprocess.run(["tar", "-xM", *volumes, "-C", f"{A}/joined"], check=True)
has("/joined", files)

print("the paths of the quotas do not fit into an archive")
for number in range(60):
    make(f"/quotas/{number}")
    does(1, "quota", "-i", "9", f"/quotas/{number}")
# Each of these bytes is written as three.
deep = os.open(A, os.O_RDONLY)
for _ in range(200):
    os.mkdir("\1" * 255, dir_fd=deep)
    deep, above = os.open("\1" * 255, os.O_RDONLY, dir_fd=deep), deep
    os.close(above)
os.rename(f"{A}/quotas", "quotas", dst_dir_fd=deep)
advice(refusal(1, "export"), "too many quotas: export a smaller tree")
same(extracted(does(1, "export", "/long"), "./f"), files["f"])
os.close(deep)
subprocess.run(["rm", "-r", A + "/" + "\1" * 255], check=True)

print("the directory of a mirror")
MIRROR = f"{CLUSTER}/mirror"
make("/m/a/b", **{f"{number:02}": MIB // 8 for number in range(60)})
advice(
    refusal(1, "mirror", "/m", f"{A}/mirror"), "is on a mount of dfsd: choose a local file system"
)
os.mkdir(f"{CLUSTER}/home")
local("home/letter", b"mine")
advice(
    refusal(1, "mirror", "/m", f"{CLUSTER}/home"),
    "is not empty and not a mirror: choose an empty directory",
)
offline = [command(1)[0], "-D", f"{CLUSTER}/n1/db", "mirror", "/m", MIRROR]
advice(
    subprocess.run(offline, capture_output=True, check=False).stderr,
    "mirror needs a running dfsd: omit -D",
)
for _ in tries(range(20), "the mirror ended before it was stopped"):
    shutil.rmtree(MIRROR, ignore_errors=True)
    with subprocess.Popen(command(1, "mirror", "/m", MIRROR), stderr=subprocess.PIPE) as process:
        while process.poll() is None and not there(f"{MIRROR}/a/b"):
            pass
        process.send_signal(signal.SIGSTOP)
        os.rename(f"{MIRROR}/a/b", f"{MIRROR}/b")
        process.send_signal(signal.SIGCONT)
        printed = process.stderr.read()
    if process.returncode:
        break
advice(printed, "changed by another program: run the mirror again")
does(1, "mirror", "/m", MIRROR)
same(trees.differences(f"{A}/m", MIRROR, ["own"]), [])
same(get(f"{CLUSTER}/home/letter"), b"mine")
shutil.rmtree(f"{A}/m")

print("the paths of a restore")
files = make("/www/v1", page=10, other=10)
os.symlink("v1", f"{A}/www/current")
take("www")
put(f"{A}/www/v1/page", b"mistake")
files["other"] = b"a later change"
put(f"{A}/www/v1/other", files["other"])
link, target = advice(
    not_restored("www", "/www/current/page"),
    "{}: symbolic link to {}: not followed: write the path with the target in place of the link",
)
link = link.split()[-1]
restore("www", "/www/current/page".replace(link, os.path.join(os.path.dirname(link), target)))
has("/www/v1", files)
advice(
    not_restored("www", "/www/v1/page", "/in/mine"),
    "is a directory: give the full new path of the file",
)
restore("www", "/www/v1/page", "/in/mine/page")
has("/in/mine", mine | {"page": files["page"]})

print("a restore replaces a locked file")
with open(f"{A}/www/v1/page", "r+b", buffering=0) as locked:
    fcntl.flock(locked, fcntl.LOCK_EX)
    locked.write(b"mistake")
    _, pid, node = advice(
        attempt(1, "-Iy", "snapshot", "restore", "www", "/www/v1/page").stderr,
        "{}: locked by process {} on node {}, which keeps the old file and loses what it writes "
        "to it: restart that program",
    )
    same((int(pid), node), (os.getpid(), "1"))
with open(f"{A}/www/v1/page", "ab") as locked:
    fcntl.flock(locked, fcntl.LOCK_EX | fcntl.LOCK_NB)
    locked.write(b"more")
same(get(f"{A}/www/v1/page"), files["page"] + b"more")

print("a quota now separates two names of a file, one of them in the top directory")
files = make("/linked/limited", f=10)
os.link(f"{A}/linked/limited/f", f"{A}/linked/f")
take("linked")
put(f"{A}/linked/f", b"mistake")
for path in ("f", "limited/f"):
    os.unlink(f"{A}/linked/{path}")
does(1, "quota", "-b", "1M", "/linked/limited")
advice(
    not_restored("linked", "/linked"),
    "hard link between two quotas: restore to a new path, or restore the two names one by one",
)
restore("linked", "/linked", "/relinked")
for path in ("f", "limited/f"):
    restore("linked", f"/linked/{path}")
    same([get(f"{A}/{top}/{path}") for top in ("linked", "relinked")], [files["f"]] * 2)

print("a restore exceeds a quota")
files = make("/q", a=MIB, b=MIB)
take("q")
shutil.rmtree(f"{A}/q")
make("/q")
does(1, "quota", "-b", "1536K", "/q")
advice(not_restored("q", "/q"), "restore a part of it, or raise")
restore("q", "/q/a")
has("/q", {"a": files["a"]})
does(1, "quota", "-b", "3M", "/q")
restore("q", "/q")
has("/q", files)

print("another program removes a directory during a restore")
saved = make("/busy/sub", f=10_000)
take("busy")
changed = {"f": os.urandom(10_000)}
put(f"{A}/busy/sub/f", changed["f"])
undo, printed = disturbed_restore(lambda: shutil.rmtree(f"{A}/busy/sub"), "busy", "/busy")
_, source, _, _ = advice(
    printed, "{}: the restore is incomplete: keep the snapshots {} and {}, which have all files: {}"
)
advice(printed, "repeat or undo the restore")
shell(1, undo)
has("/busy/sub", changed)
restore(source, "/busy")
has("/busy/sub", saved)

print("the file system fills up during a restore")
files = make("/big", large=24 * MIB)
take("big")
_, printed = disturbed_restore(fill_up, "big", "/big", "/big.copy")
(source,) = advice(
    printed, "add space and repeat the restore, or copy the files out with dfsctl export -f {}"
)
check(extracted(does(1, "export", "-f", source), "./big/large") == files["large"])
os.unlink(f"{A}/ballast")
eventually(lambda: not attempt(1, "snapshot", "restore", "-n", "big", "/big", "/big.copy").stderr)
restore("big", "/big", "/big.copy")
has("/big.copy", files)
discard("/big", "/big.copy")

print("a restore does not fit")
eventually(lambda: free() > 90 * MIB)
files = make("/big", large=72 * MIB, small=10_000)
take("big")
os.rename(f"{A}/big", f"{A}/big.moved")
printed = not_restored("big", "/big")
*_, source = advice(
    printed,
    "{}: no space left: {}: nothing was changed: {}{}restore a part of it, or copy the files out "
    "with dfsctl export -f {}",
)
check(extracted(does(1, "export", "-f", source), "./big/large") == files["large"])
restore("big", "/big/small", "/small")
same(get(f"{A}/small"), files["small"])
advice(printed, "move the renamed files back, ")
os.rename(f"{A}/big.moved", f"{A}/big")
restore("big", "/big")
has("/big", files)
with open(f"{A}/big/large", "rb"):
    os.unlink(f"{A}/big/large")
    advice(not_restored("big", "/big"), "close the removed files and start all nodes, ")
restore("big", "/big")
has("/big", files)
discard("/big")

print("restores have left too many snapshots")
for _ in range(256):
    restore("base", "/site/page")
advice(
    not_restored("base", "/site"),
    "restores and imports have left {} snapshots: drop one whose name begins with before-",
)
drop(min(name for name in snapshots() if name.startswith("before-")))
restore("base", "/site")
same(os.listdir(f"{A}/site"), ["page"])
healthy(1)
