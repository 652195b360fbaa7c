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

"""import.py: the checks of import.sh, run by nodes.py."""

import gzip
import io
import json
import os
import pty
import re
import shlex
import shutil
import subprocess
import tarfile
import threading
from tarfile import DIRTYPE, LNKTYPE, SYMTYPE

import trees
from advice import advice, refusal
from files import attempt, command, does, listing, local, refuses, used
from lockers import shown
from nodes import CLUSTER, A, B, check, eventually, get, put, same, there
from tars import member, tar

os.umask(0o022)
MIB, SNAP = 1 << 20, f"{CLUSTER}/snap"
# However a name in a bad archive is resolved, it stays below CLUSTER.
os.chdir(B)

def equal(a, b, *ignored):
    same(trees.differences(a, b, ignored)[:20], [])

def quotas(node):
    found = json.loads(does(node, "-j", "quota"))["quotas"]
    return {q["path"]: (q["limit_bytes"], q["limit_inodes"]) for q in found}

def snapshots():
    def names():
        return [s["name"] for s in json.loads(does(2, "-j", "show", "snapshots"))["snapshots"]]
    # The temporary snapshot of a command is dropped after that has exited.
    eventually(lambda: not any(name.startswith("tmp-") for name in names()))
    return names()

def drop_snapshots():
    for name in snapshots():
        check(name.startswith("before-"), name)
        does(2, "snapshot", "drop", name)
    eventually(lambda: not snapshots())

def xattrs(count, size):
    return {f"SCHILY.xattr.user.{n}": "x" * size for n in range(count)}

def offsets(archive):
    """Where the headers of each member begin."""
    return [info.offset for info in tarfile.open(fileobj=io.BytesIO(archive))]

def state():
    # A failed import changes the version of the directory in which it has staged.
    return [entry for entry in listing(2) if entry["name"] != "/in"], snapshots(), quotas(2)

def is_clean():
    """No staged file or unlinked inode is left."""
    return used(2)[1] == 1 + len({entry["version"] for entry in listing(2)})

def rejects(message, archive, *words, before=None):
    """The import fails, and changes nothing."""
    before = before or state()
    refuses(1, message, 2, "import", *(words or ["/in/new"]), data=archive)
    same(state(), before, message)

def start(path, archive):
    """An import that has created files, and waits for the rest of its archive."""
    process = subprocess.Popen(command(2, "import", path), stdin=subprocess.PIPE)
    process.stdin.write(archive)
    process.stdin.flush()
    eventually(lambda: any(entry["name"].endswith("/begun") for entry in listing(2)))
    return process

print("an export during an untar, into a new cluster")
trees.make(f"{A}/t")
# The longest kind of path that ustar has.
os.makedirs(f"{A}/t/long/{'d' * 70}/{'e' * 70}")
put(f"{A}/t/long/{'d' * 70}/{'e' * 70}/{'f' * 99}", b"long")
for path in ("/q", "/t/quiet"):
    os.makedirs(A + path, exist_ok=True)
    does(1, "quota", "-b", "8M", "-i", "50", path)
put(f"{A}/q/f", os.urandom(5 * MIB))
does(1, "quota", "-i", "1M", "/")
os.chmod(A, 0o751)
os.mkdir(f"{A}/busy")
untar = subprocess.Popen(["tar", "xf", "-", "-C", f"{A}/busy"], stdin=subprocess.PIPE)
exported = threading.Event()
def feed():
    n = 0
    while not exported.wait(0.002):
        untar.stdin.write(member(f"{n // 20}/{n}", data=b"%05000d" % n))
        n += 1
    untar.communicate(tar())
feeder = threading.Thread(target=feed)
feeder.start()
eventually(lambda: there(f"{A}/busy/3"))
does(1, "snapshot", "take", "s0")
full = does(1, "export", "-f", "s0")
exported.set()
feeder.join()
same(untar.returncode, 0)
rejects("cut short", full[:len(full) // 2], "/")
does(2, "import", "/", data=full)
equal(f"{SNAP}/s0", B)
same(quotas(2), quotas(1))
rejects("/: directory not empty", full, "/")
rejects("/t: exists", full, "/t")
rejects("/none/t: not found", full, "/none/t")
rejects("not a directory", full, "/t/links/to-dir/t")

print("increments")
trees.change(f"{A}/t")
put(f"{A}/q/f", os.urandom(5 * MIB))
does(1, "snapshot", "take", "s1")
os.rename(f"{A}/t/links", f"{A}/t/arrived/links")
os.link(f"{A}/t/arrived/links/0", f"{A}/another")
put(f"{A}/t/acls/dir/plain", b"has no ACL")
shutil.rmtree(f"{A}/busy")
does(1, "quota", "-d", "/t/quiet")
does(1, "quota", "-i", "9", "/t/empty")
does(1, "snapshot", "take", "s2")
first, second = does(1, "export", "-f", "s1", "-i", "s0"), does(1, "export", "-Sf", "s2", "-i", "s1")
rejects("differs from snapshot s1", second, "-i", "/")
rejects("is not an increment", full, "-i", "/")
rejects("is an increment", first, "/new")
rejects("cut short", first[:offsets(first)[-1]], "-i", "/")
rejects("wrong checksum", first.replace(b"below", b"Below"), "-i", "/")
done = attempt(2, "import", "-i", "/", data=gzip.compress(first, 1))
check(done.returncode == 0 and b"removes" not in done.stderr, done)
check(b"/: the increment removes 15 paths" in get(f"{CLUSTER}/n2/log"))
equal(f"{SNAP}/s1", B)
rejects("differs from snapshot s0", first, "-i", "/")
does(2, "import", "-i", "/", data=second)
equal(f"{SNAP}/s2", B)
same(quotas(2), quotas(1))

print("an increment that exceeds a quota is refused, or can be undone if that is lowered meanwhile")
does(1, "quota", "-d", "/t/empty")
does(1, "snapshot", "take", "s3")
put(f"{A}/t/empty/large", os.urandom(2 * MIB))
does(2, "import", "/q/it's", data=does(1, "export", "-f", "s3", "/t/empty"))
does(2, "quota", "-b", "6M", "/q")
increment = does(1, "export", "-i", "s3", "/t/empty")
rejects("/q: quota exceeded: the increment needs 2.0M (2097152 bytes), but", increment, "-i", "/q/it's")
does(2, "quota", "-b", "0", "/q")
with subprocess.Popen(command(2, "import", "-i", "/q/it's"), stdin=subprocess.PIPE, stderr=subprocess.PIPE) as process:
    process.stdin.write(increment[:2 * MIB])
    does(2, "quota", "-b", "6M", "/q")
    stderr = process.communicate(increment[2 * MIB:])[1]
check(process.returncode == 3 and b"quota exceeded: applied in part" in stderr, stderr)
_, undo = advice(stderr, "{}: applied in part: undo it with: {}")
eventually(lambda: b"run " + stderr.split(b"undo it with: ")[1] in attempt(2, "health").stdout)
does(2, *shlex.split(undo)[1:])
check(b"unfinished" not in attempt(2, "health").stdout)
equal(f"{SNAP}/s3/t/empty", f"{B}/q/it's")
# A small file counts as a block.
os.unlink(f"{A}/t/empty/large")
for n in range(8):
    put(f"{A}/t/empty/{n}", b"small")
does(2, "quota", "-b", "4K", "/q")
rejects("the increment needs 32K", does(1, "export", "-i", "s3", "/t/empty"), "-i", "/q/it's")
does(2, "quota", "-b", "0", "/q")
refuses(2, "quotas cannot nest", 2, "import", "/q/n", data=does(1, "export", "-f", "s0", "/t/quiet"))
drop_snapshots()

print("an increment of another cluster")
for node, top in ((1, A), (2, B)):
    os.mkdir(f"{top}/twin")
    does(node, "snapshot", "take", "before-twin")
    os.mkdir(f"{top}/twin/from{node}")
twins = {node: does(node, "export", "-i", "before-twin", "/twin") for node in (1, 2)}
ids = {node: re.search(rb"identity +(\w+)", does(node, "import", "-n", data=twins[node]))[1].decode() for node in (1, 2)}
for name in ("copy1", "copy2"):
    does(2, "import", f"/{name}", data=does(2, "export", "-f", "before-twin", "/twin"))
rejects(f"from cluster {ids[2]}, but the increment is from cluster {ids[1]}", twins[1], "-i", "/copy1")
origin, _, _ = advice(refusal(2, "import", "-i", "/copy2", data=twins[1]),
                      "was imported from cluster {}, but the increment is from cluster {} ({}): "
                      "use the increments of that cluster, or -f if this one is meant")
does(2, "import", "-fi", "/copy1", data=twins[1])
# That has made cluster 1 the origin.  The increments of this very cluster are accepted too.
does(2, "snapshot", "take", "before-own")
does(2, "import", "-i", "/copy1", data=does(2, "export", "-i", "before-own", "/copy1"))
does(2, "import", "-i", "/copy2", data=next(twins[n] for n in ids if ids[n] == origin))
same([os.listdir(f"{B}/{name}") for name in ("copy1", "copy2")], [["from1"], ["from2"]])
drop_snapshots()

print("archives of other programs")
# New files must inherit neither the group nor the ACL of this directory.
os.mkdir(f"{B}/in")
os.chown(f"{B}/in", 0, 77)
os.chmod(f"{B}/in", 0o2755)
os.setxattr(f"{B}/in", trees.DEFAULT, trees.acl(1, 2))
PLAIN = ("xattrs", "acls", "nsec")
for words, top, ignored in (
    ("tar -S --format=pax --xattrs --acls", "", ()),
    ("tar -S --format=pax --sparse-version=0.1", "data", ()),
    ("tar -S --format=oldgnu -V label", "data", PLAIN),
    ("tar", "", PLAIN),
    ("tar --format=v7", "gone", PLAIN),
    ("bsdtar --format=pax", "", ()),
    ("bsdtar", "", ("nsec",)),
    ("pax -w -d", "data", PLAIN),
    ("pax -w -d", "long", PLAIN),
):
    words, source = words.split(), f"{CLUSTER}/snap/s0/t/{top}"
    if not shutil.which(words[0]):
        print(f"{words[0]} is not installed")
        continue
    # pax gets each directory after its entries.
    names = subprocess.check_output(["find", ".", "-depth"], cwd=source) if words[0] == "pax" else b""
    words += [] if names else ["-cf", "-", "."]
    archive = subprocess.run(words, cwd=source, input=names, capture_output=True, check=True).stdout
    does(2, "import", "/in/t", data=archive)
    # GNU tar records no hard links to a FIFO, and bsdtar writes the time -1.25 as -2.75.
    known = "fifo2': first name" if words[0] == "tar" else "before': mtime"
    lines = trees.differences(source, f"{B}/in/t", ignored)
    same([line for line in lines if known not in line][:20], [], words)
    shutil.rmtree(f"{B}/in/t")

print("any order, missing directories and duplicates")
sparse = {"GNU.sparse.major": "1", "GNU.sparse.minor": "0", "GNU.sparse.realsize": "9000"}
does(2, "import", "/in/t", data=tar(
    tarfile.TarInfo.create_pax_global_header({"comment": "x", "gid": "9"}),
    member("a/b/c", data=b"old"), member("keeps", LNKTYPE, linkname="a/b/c"),
    member("a//b/./c", data=b"new"), member("a/b/c", LNKTYPE, linkname="./a/b/c"),
    member("a", DIRTYPE, mode=0o500, mtime=5), member("a/d"),
    member("dir/sub/f"), member("dir", data=b"file"),
    member("link", SYMTYPE, linkname=f"{B}/in"), member("link", DIRTYPE), member("link/f"),
    # As from 8 GiB on, only the pax header has the size.
    member("sparse", pax_headers={**sparse, "size": "513"}) + b"1\n8192\n1\n".ljust(512, b"\0") + b"s" * 512,
))
T = f"{B}/in/t"
same([get(f"{T}/{name}") for name in ("a/b/c", "keeps", "dir")], [b"new", b"old", b"file"])
same(get(f"{T}/sparse"), bytes(8192) + b"s" + bytes(807))
same([(s.st_mode, s.st_gid) for s in map(os.stat, (f"{T}/a", f"{T}/a/b"))], [(0o40500, 9), (0o40755, 0)])
same((os.stat(f"{T}/a").st_mtime, os.listdir(f"{B}/in")), (5, ["t"]))
shutil.rmtree(T)

# Long attributes fill the cache of names, so that the last members find committed directories.
acl = {"SCHILY.acl.default": "user::rwx,user:5:r--,group::---,mask::r--,other::---"}
does(2, "import", "/in/t", data=tar(
    member("a", DIRTYPE, mode=0o2755, gid=3, mtime=5, pax_headers=acl),
    member("a/old", data=b"1"), member("a/kept", data=b"2"),
    *(member(f"fill/{n}", DIRTYPE, pax_headers=xattrs(1, 65000)) for n in range(150)),
    member("a/new"), member("a/old", data=b"3"), member("link", LNKTYPE, linkname="a/kept"),
))
same((os.stat(f"{T}/a").st_mtime, os.stat(f"{T}/a/new").st_gid, os.listxattr(f"{T}/a/new")), (5, 0, []))
same((get(f"{T}/a/old"), get(f"{T}/link"), len(os.listdir(f"{T}/a"))), (b"3", b"2", 3))
shutil.rmtree(T)
refuses(2, "unsupported names", 2, "import", "/in/t", data=tar(member("f", pax_headers={"SCHILY.xattr.com.x": "1"})))
shutil.rmtree(T)

print("bad archives")
own = does(1, "export", "/t/was-file")
good, out = member("d/good", data=b"1"), member("out", SYMTYPE, linkname=f"{B}/in")
huge = member("x", tarfile.XHDTYPE, size=1 << 32, format=tarfile.GNU_FORMAT)
before = state()
for message, archive in (
    ("the input is empty", b""),
    ("not in tar format", b"text" * 999),
    ("gzip: cut short", gzip.compress(own)[:-1]),
    *(("cut short", own[:at]) for at in (*offsets(own)[1:], 700, offsets(own)[-1] + 1024)),
    ("its last member is missing", tar(own[:offsets(own)[-1]])),
    ("wrong checksum", own.replace(b"below", b"Below")),
    ("wrong checksum", own[:offsets(own)[-2]] + own[offsets(own)[-1]:]),
    ("appended after export", tar(own[:offsets(own)[-1] + 1024], good)),
    ("cut short", good),
    ("cut short", good + bytes(511)),
    ("data after its end", tar(good) + tar(good)),
    ("header at byte 1024: only zeros", tar(good, bytes(512), good)),
    ("header at byte 1024: damaged", tar(good, good.replace(b"good", b"Good"))),
    ("with .. is not allowed", tar(good, member("d/../../x"))),
    ("NUL byte", tar(member("x", pax_headers={"path": "a\0b"}))),
    ("name too long", tar(member("x" * 256))),
    ("\\x1b: leads through a symbolic link", tar(out, member("out/\x1b"))),
    ("d/good/x: not a directory", tar(good, member("d/good/x"))),
    ("must be a directory", tar(member(".", SYMTYPE, linkname=B))),
    ("/another: not an earlier member", tar(member("x", LNKTYPE, linkname=f"{B}/another"))),
    ("with .. is not allowed", tar(member("x", LNKTYPE, linkname="../../another"))),
    ("leads through a symbolic link", tar(out, member("x", LNKTYPE, linkname="out/f"))),
    ("not an earlier member", tar(member("x", LNKTYPE, linkname="d/good"), good)),
    ("is a directory", tar(good, member("x", LNKTYPE, linkname="d"))),
    ("longer than 12582912 bytes", tar(good, huge)),
    ("path longer than 4194304 bytes", tar(member("d" * 5 * MIB))),
    ("path deeper than 131072 levels", tar(member("d/" * 140000))),
    ("invalid sparse map", tar(member("x", data=b"1" * 9 * MIB, pax_headers=sparse))),
    ("too many sparse entries", tar(member("x", data=b"999999\n", pax_headers=sparse))),
    ("invalid sparse map", tar(member("x", data=b"1\n8999\n2\n".ljust(514, b"\0"), pax_headers=sparse))),
    ("file too large", tar(member("x", size=1 << 62))),
    ("invalid size", tar(member("x", pax_headers={"size": "-1"}))),
    ("member type M", tar(member("x", b"M"))),
    ("x: name too long", tar(member("x", SYMTYPE, linkname="x" * 5000))),
    ("a value of more than", tar(member("x", pax_headers=xattrs(1, 3 * MIB)))),
    ("names of more than", tar(member("x", pax_headers=xattrs(9000, 1)))),
    ("a total of more than", tar(member("x", pax_headers=xattrs(20, 60000)))),
    ("damaged pax header", tar(member("x", tarfile.XHDTYPE, b"x path=y\n"), good)),
):
    rejects(message, archive, before=before)
    refuses(1, message, 2, "import", "-n", data=archive)
master, slave = pty.openpty()
done = subprocess.run(command(2, "import", "/in/new"), stdin=slave, capture_output=True, check=False)
check(done.returncode == 1 and b"is a terminal" in done.stderr, done)

print("kill -9")
begun = member("begun", data=b"x" * 16 * MIB)
process = start("/in/k", begun)
same(os.stat(f"/proc/{process.pid}/task/{process.pid}").st_uid, 65534)
refuses(1, "another import to this path is running", 2, "import", "/in/k", data=tar(good))
process.kill()
process.wait()
[left] = os.listdir(f"{B}/in")
same(os.stat(f"{B}/in/{left}").st_mode & 0o777, 0o700)
eventually(lambda: not shown(2))
does(2, "import", "/in/k", data=tar(good))
same((os.listdir(f"{B}/in"), os.listdir(f"{B}/in/k")), (["k"], ["d"]))
shutil.rmtree(f"{B}/in/k")
os.symlink(f"{B}/t", f"{B}/in/{left}")
rejects("is in the way", tar(good), "/in/k")
os.unlink(f"{B}/in/{left}")
# Another program takes the name meanwhile.
process = start("/in/k", begun)
os.mkdir(f"{B}/in/k")
process.communicate(tar())
same((process.returncode, os.listdir(f"{B}/in"), os.listdir(f"{B}/in/k")), (1, ["k"], []))

print("kill -9 while an increment is checked, and while it is applied")
os.mkdir(f"{A}/w")
put(f"{A}/w/kept", b"old")
does(1, "quota", "-i", "999", "/w")
does(1, "snapshot", "take", "w0")
put(f"{A}/w/kept", b"new")
for n in range(24):
    put(f"{A}/w/{n}", b"x" * MIB)
does(1, "snapshot", "take", "w1")
increment = does(1, "export", "-f", "w1", "-i", "w0", "/w")
does(2, "import", "/w", data=does(1, "export", "-f", "w0", "/w"))
before = state()
with subprocess.Popen(command(2, "import", "-i", "/w"), stdin=subprocess.PIPE) as process:
    process.stdin.write(increment[:20 * MIB])
    process.stdin.flush()
    process.kill()
same(state(), before)
eventually(is_clean)
with open(local("increment", increment), "rb") as file, \
     subprocess.Popen(command(2, "import", "-i", "/w"), stdin=file, stderr=subprocess.PIPE) as process:
    name = next(line for line in process.stderr if line.startswith(b"snapshot ")).split()[1]
    eventually(lambda: there(f"{B}/w/0"))
    process.kill()
eventually(is_clean)
does(2, "snapshot", "restore", name, "/w")
equal(f"{SNAP}/w0/w", f"{B}/w")
does(2, "import", "-i", "/w", data=increment)
equal(f"{SNAP}/w1/w", f"{B}/w")
same(quotas(2)["/w"], quotas(1)["/w"])
shutil.rmtree(f"{B}/w")
does(2, "import", "/w", data=does(1, "export", "-f", "w0", "/w"))
drop_snapshots()

print("a full quota and a full disk")
does(2, "quota", "-i", "20", "/in")
rejects("quota exceeded", tar(*(member(f"{n % 9}/{n}") for n in range(99))))
does(2, "quota", "-d", "/in")
# This leaves room for the increment, but not for its files as well.
eventually(is_clean)
does(2, "quota", "-b", str(used(2)[0] + 36 * MIB), "/")
rejects("needs twice its size", increment, "-i", "/w")
does(2, "quota", "-b", "0", "/")
endless = member("large", size=1 << 40)
for head, *words in ((endless, "/in/new"), (increment[:offsets(increment)[2]] + endless, "-i", "/w")):
    before = state()
    with subprocess.Popen(["sh", "-c", 'cat "$0"; exec yes', local("head", head)], stdout=subprocess.PIPE) as feeder:
        done = subprocess.run(command(2, "import", *words), stdin=feeder.stdout, capture_output=True,
                              check=False)
    check(done.returncode == 1 and done.stderr.endswith(b": no space left\n"), done)
    same(state(), before)
    eventually(is_clean)
    # The space is free again.
    eventually(lambda: attempt(2, "put", "/in/k/f", data=b"x" * 4 * MIB).returncode == 0)
    does(2, "rm", "/in/k/f")
