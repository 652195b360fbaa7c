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

"""export.py: dfsctl export and snapshot diff.  GNU tar, bsdtar and pax extract the archives.  A
reader that stalls or dies harms nobody, and damage is either an error or listed."""

# setup: [ "$(uname -s)" = Linux ] || skip "needs GNU tar and extended attributes"
# setup: for program in bsdtar pax; do command -v $program >/dev/null || skip "no $program"; done
# setup: export LC_ALL=C.UTF-8
# cluster_up 1 -g "scrub 0"
# time limit: 300

import contextlib
import io
import json
import os
import pty
import re
import select
import shutil
import subprocess
import tarfile
import tempfile

import trees
from files import attempt, command, does, refuses
from lockers import ctl
from nodes import CLUSTER, A, check, eventually, get, put, same

MIB = 1 << 20
GNU_TAR = ["tar", "--acls", "--xattrs", "--xattrs-include=*", "-xpf", "-"]
BSDTAR = ["bsdtar", "--acls", "--xattrs", "-xpf", "-"]

def extract(program, archive, into=None):
    into = into or tempfile.mkdtemp(dir=CLUSTER)
    done = subprocess.run(program, input=archive, cwd=into, capture_output=True, check=False)
    same(done.returncode, 0, program, done.stderr)
    return into

def equal(source, copy, *ignored, known=()):
    same([line for line in trees.differences(source, copy, ("own", *ignored)) if line not in known], [])

def members(archive):
    return tarfile.open(fileobj=io.BytesIO(archive))

def member(archive, name):
    return members(archive).extractfile(name).read()

def snapshots():
    return [s["name"] for s in json.loads(does(1, "-j", "show", "snapshots"))["snapshots"]]

def diff(*words):
    return does(1, "snapshot", "diff", *words).decode().splitlines()

# A full archive.
T = f"{A}/t"
trees.make(T)
does(1, "quota", "-b", "1G", "-i", "50", "/t/quiet/sub")
does(1, "quota", "-i", "1M", "/")
does(1, "snapshot", "take", "one")
done = attempt(1, "export", "-f", "one", "/t")
same((done.returncode, done.stderr), (0, b"dfsctl: ./special/socket: socket not exported\n"))
full, sparse = done.stdout, does(1, "export", "-S", T)
check(len(sparse) < len(full) - 14 * MIB, len(sparse))
names = members(full).getnames()
same((names[:2], names[-1]), ([".dfsd/begin", "."], ".dfsd/end"))
check(member(full, ".dfsd/end").startswith(b"members %d\n" % (len(names) - 1)))
same(re.findall(b"quota .*", member(full, ".dfsd/begin")), [b"quota 1073741824 50 ./quiet/sub"])
equal(T, extract(GNU_TAR, full), "holes")
by_gnu = extract(GNU_TAR, sparse)
equal(T, by_gnu)
# libarchive reads the time -1.25 as -1 + 0.25.
misread = ["b'times/before': mtime: -1250000000 != -750000000"]
equal(T, extract(BSDTAR, full), "holes", "top", known=misread)
equal(T, extract(BSDTAR, sparse), "top", known=misread)
# pax takes only the two paths from an extended header, and complains about a long attribute.
by_pax = tempfile.mkdtemp(dir=CLUSTER)
done = subprocess.run(["pax", "-r", "-pe"], input=full, cwd=by_pax, capture_output=True,
                      check=False)
check(done.stderr in (b"", b"pax: Extended header record length 934 is out of range\n"), done.stderr)
equal(T, by_pax, "holes", "nsec", "top", "xattrs", "acls", known=[
    "b'owners/3000000000': owner: (3000000000, 3000001) != (65534, 65534)",
    "b'times/before': mtime: -2 != 0", "b'times/late': mtime: 9000000000 != 0"])
equal(f"{T}/data", extract(["pax", "-r", "-pe"], does(1, "export", "/t/data")), "holes", "nsec", "top")

# Differences and increments.
same(diff("one"), [])
trees.change(T)
does(1, "snapshot", "take", "two")
same(diff("one", "two", "/t/links"), [f"{sign} /t/links{name}" for sign, name in (
    ("M", ""), ("+", "/0"), ("M", "/a/three"), ("M", "/a/two"), ("-", "/one"), ("M", "/to-dir"),
    ("M", "/z"), ("+", "/z/three"), ("-", "/z/two"))])
same(diff("one", f"{T}/names"), ["M /t/names", "- /t/names/a\\x0ab", "- /t/names/latin\\xfc"])
same(diff("one", "/t/was-file"), ["- /t/was-file", "+ /t/was-file", "+ /t/was-file/f"])
same(diff("two", "one", "/t/gone"), ["+ /t/gone", "+ /t/gone/sub", "+ /t/gone/sub/f"])
same(diff("one", "two", "/t/data/70000"), ["M /t/data/70000"])
same(diff("one", "two", "/t/quiet") + diff("two", "two"), [])
increment = does(1, "export", "-S", "-f", "two", "-i", "one", "/t")
check(not {"./quiet", "./data/4096"} & set(members(increment).getnames()))
removed = member(increment, ".dfsd/removed")
check(b"./gone\0" in removed and b"./gone/" not in removed, removed)
subprocess.run(["xargs", "-0", "rm", "-rf"], input=removed, cwd=by_gnu, check=True)
os.removexattr(f"{by_gnu}/xattrs/dir", "user.dir")
equal(T, extract(GNU_TAR, increment, by_gnu))
same(members(does(1, "export", "-i", "two", "/t")).getnames(),
     [".dfsd/begin", ".dfsd/removed", ".", ".dfsd/end"])
check(does(1, "export", "-f", "one", "/t") == full, "the snapshot has changed")

# One file; a tree that has a .dfsd; 9 GiB of holes; attributes too large for a listing; a long
# directory with subtrees deeper than the listings that the walk keeps.
same(members(does(1, "export", "/t/data/511")).getnames(), [".dfsd/begin", "./511", ".dfsd/end"])
O = f"{A}/odd"
os.makedirs(f"{O}/.dfsd")
put(f"{O}/.dfsd/end", b"mine")
put(f"{O}/huge", b"start")
os.truncate(f"{O}/huge", 9 << 30)
for n in range(15):
    os.setxattr(f"{O}/huge", f"user.{n}", bytes([65 + n]) * 65536)
for n in range(2500):
    put(f"{O}/{n}", b"%01000d" % n) if n % 500 == 1 else os.symlink("x" * 900, f"{O}/{n}")
    if n % 800 == 0:
        os.makedirs(f"{O}/{n}d" + "/d" * 12)
odd = members(does(1, "export", "-S", "/odd"))
same((odd.getnames()[0], odd.extractfile("./.dfsd/end").read()), (".dfsd.1/begin", b"mine"))
same(odd.getnames()[2:-1], sorted(f"./{os.path.relpath(d + '/' + name, O)}".replace("././", "./")
                                  for d, dirs, files in os.walk(O) for name in dirs + files))
huge = odd.getmember("./huge")
same((huge.size, huge.pax_headers["SCHILY.xattr.user.14"]), (9 << 30, "O" * 65536))

# A stalled reader delays nobody and keeps its snapshot.  Killed, it leaves none behind.
def stalled(*words):
    process = subprocess.Popen(command(1, "export", *words), stdout=subprocess.PIPE,
                               stderr=subprocess.PIPE, bufsize=0)
    return process, process.stdout.read(512)

eventually(lambda: snapshots() == ["one", "two"])
reader, start = stalled("-f", "one", "/t")
victim, _ = stalled("/odd")
same(len(snapshots()), 3)
refuses(1, "in use", 1, "snapshot", "drop", "one")
put(f"{T}/data/{MIB}", os.urandom(MIB))
shutil.rmtree(f"{T}/links")
victim.kill()
victim.wait()
check(start + reader.communicate()[0] == full and reader.returncode == 0)
eventually(lambda: snapshots() == ["one", "two"])

# Output that fails.
closed, _ = stalled("/odd")
closed.stdout.close()
same((closed.wait(), closed.stderr.read()), (1, b"dfsctl: stdout: Broken pipe\n"))
for out, message in ((os.open("/dev/full", os.O_WRONLY), b"No space"), (pty.openpty()[1], b"terminal")):
    done = subprocess.run(command(1, "export", "/t/empty"), stdout=out, stderr=subprocess.PIPE,
                          check=False)
    check(done.returncode == 1 and message in done.stderr, done)

# Output that fails only after write(2) has returned: a disk whose own storage is full.
def run(*words):
    return subprocess.check_output(words, text=True).strip()

THIN = f"{CLUSTER}/thin"
os.mkdir(THIN)
with contextlib.ExitStack() as cleanup:
    run("mount", "-t", "tmpfs", "-o", "size=64k", "tmpfs", THIN)
    cleanup.callback(run, "umount", "-l", THIN)
    put(f"{THIN}/image", b"")
    os.truncate(f"{THIN}/image", 4 * MIB)
    disk = run("losetup", "--find", "--show", f"{THIN}/image")
    cleanup.callback(run, "losetup", "--detach", disk)
    put(f"{THIN}/filler", bytes(64 << 10))
    for words in (("export", "/t/data/70000"), ("get", "/t/data/70000"), ("snapshot", "diff", "one")):
        with open(disk, "wb") as out:
            done = subprocess.run(command(1, *words), stdout=out, stderr=subprocess.PIPE, check=False)
        check(done.returncode == 1 and b"stdout: " in done.stderr, done)
    os.unlink(f"{THIN}/filler")
    with open(disk, "wb") as out:
        subprocess.run(command(1, "get", "/t/data/4096"), stdout=out, check=True)
        same(get(f"{THIN}/image")[:4096], get(f"{T}/data/4096"))

# The progress line.
terminal, line = pty.openpty()
process = subprocess.Popen(command(1, "export", "/odd/huge"), stdout=subprocess.PIPE, stderr=line)
shown = bytearray()

def has_progress():
    """A read from a terminal may return only a part of the line."""
    check(process.stdout.read(MIB), "the export has ended", shown)
    if select.select([terminal], [], [], 0)[0]:
        shown.extend(os.read(terminal, 4096))
    return re.search(b"/odd/huge: .*/s", shown)

eventually(has_progress, shown)
process.kill()
process.wait()

# Bad arguments.
for message, *words in (
        ("usage", "export", "-x"), ("usage", "export", "/t", "/odd"), ("usage", "export", "-f"),
        ("usage", "export", "-f", "one", "-f", "two"), ("begin with /", "export", "t"),
        ("..", "export", "/t/../odd"), ("not found", "export", "/t/nothing"),
        ("/t/was-dir: symbolic link to data", "export", "/t/was-dir/511"),
        ("no such snapshot", "export", "-f", "three"),
        ("no such snapshot", "export", "-i", "three"), ("not a valid", "export", "-f", "a\nb"),
        ("full export", "export", "-i", "one", "/odd"),
        ("full export", "export", "-i", "one", "/t/was-file"),
        ("usage", "snapshot", "diff"), ("usage", "snapshot", "diff", "/t"),
        ("usage", "snapshot", "diff", "one", "two", "three"),
        ("begin with /", "snapshot", "diff", "one", "t/data"),
        ("no such snapshot", "snapshot", "diff", "one", "three"),
        ("not found", "snapshot", "diff", "one", "/nothing")):
    refuses(1, message, 1, *words)

# Damage that no peer can repair.
os.mkdir(f"{A}/rot")
data = os.urandom(2 * MIB + 5)
for name in ("bad", "good"):
    put(f"{A}/rot/{name}", data)
ino = os.stat(f"{A}/rot/bad").st_ino
ctl("stop", 1)
ctl("start", 1)
ctl("wait", 1)
with open(f"{CLUSTER}/n1/db/data/{ino % 256:02x}/{ino:x}", "r+b") as backing:
    backing.seek(MIB + 8190)
    backing.write(bytes(255 - byte for byte in data[MIB + 8190:MIB + 8194]))
done = attempt(1, "export", "/rot")
check(done.returncode == 1 and b"./bad: input/output error" in done.stderr, done.stderr)
check(b".dfsd/end" not in done.stdout)
done = attempt(1, "export", "-k", "/rot")
loss = b"./bad: bytes %d to %d unreadable: exported as zeros\n" % (MIB + 4096, MIB + 12287)
check(done.returncode == 2 and loss in done.stderr, done.returncode, done.stderr)
same(member(done.stdout, ".dfsd/lost"), loss)
check(member(done.stdout, ".dfsd/end").endswith(b"lost 1\n"))
check(member(done.stdout, "./bad") == data[:MIB + 4096] + bytes(8192) + data[MIB + 12288:])
check(member(done.stdout, "./good") == data)
