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

"""mirror.py: dfsctl mirror copies every attribute, rewrites only what has changed, follows no
symbolic link, recovers from kill -9 and a full disk, and refuses what is not its own directory.
It moves renamed files, warns of set-ID files, and refuses a new or rolled-back cluster."""

# cluster_up 1
# setup: mount_more 1 "$CLUSTER/snap" "snapshots yes"
# time limit: 300

import json
import os
import random
import resource
import shutil
import signal
import stat
import subprocess
import sys

import trees
from advice import advice, refusal
from files import attempt, command, does, inodes, refuses
from lockers import ctl
from nodes import CLUSTER, A, check, eventually, get, put, same, there, tries

SRC, M, OUTSIDE, MIB = f"{A}/t", f"{CLUSTER}/mirror", f"{CLUSTER}/outside", 1 << 20

def equal(source=SRC, mirror=M):
    same(trees.differences(source, mirror, ["own"]), [])
    check(there(f"{mirror}/.dfsd/end"))

def mirror():
    does(1, "mirror", "/t", M)
    equal()

def stamps():
    """The inode number and ctime of each file, by which backup programs find changes."""
    return {name: (ino, os.lstat(f"{M}/{name}").st_ctime_ns)
            for name, ino in inodes(M).items() if not name.startswith(".dfsd")}

def changed_since(before):
    return {name for name, stamp in stamps().items() if before.get(name) != stamp}

def overwrite(path):
    """Changes a file, but not its size or time."""
    old = os.stat(path)
    put(path, os.urandom(8))
    os.utime(path, ns=(old.st_atime_ns, old.st_mtime_ns))

trees.make(SRC)
for name in ("sly", "chmod", "rotten", "split1", "joined1"):
    put(f"{SRC}/{name}", name.encode() * 1000)
os.link(f"{SRC}/split1", f"{SRC}/split2")
shutil.copy2(f"{SRC}/joined1", f"{SRC}/joined2")
does(1, "snapshot", "take", "made")
mirror()

# Only changes are written, on either side.
before = stamps()
mirror()
same(changed_since(before), set())
overwrite(f"{SRC}/sly")
overwrite(f"{M}/rotten")
os.chmod(f"{SRC}/chmod", 0o4711)
put(f"{M}/stray", b"")
mirror()
same(changed_since(before), {"sly", "rotten", "chmod"})
same(stamps()["chmod"][0], before["chmod"][0])
for name in ("split2", "joined2"):
    os.unlink(f"{SRC}/{name}")
shutil.copy2(f"{SRC}/split1", f"{SRC}/split2")
os.link(f"{SRC}/joined1", f"{SRC}/joined2")
trees.change(SRC)
mirror()
does(1, "mirror", "-f", "made", SRC, M)
equal(f"{CLUSTER}/snap/made/t")
check(get(f"{M}/.dfsd/end").startswith(b"snapshot made\n"))
put(f"{M}/.dfsd/state", os.urandom(1000))
mirror()

# A directory and a symbolic link change places, in the source and in the mirror.
os.mkdir(OUTSIDE)
put(f"{OUTSIDE}/f", b"outside")
for target in (OUTSIDE, "../outside", ".dfsd"):
    os.symlink(target, f"{SRC}/swap")
    mirror()
    os.unlink(f"{SRC}/swap")
    os.mkdir(f"{SRC}/swap")
    put(f"{SRC}/swap/f", b"inside")
    mirror()
    shutil.rmtree(f"{M}/swap")
    os.symlink(target, f"{M}/swap")
    mirror()
    shutil.rmtree(f"{SRC}/swap")
same((os.listdir(OUTSIDE), get(f"{OUTSIDE}/f")), (["f"], b"outside"))

# A hard link outside the mirror, as from cp -l, keeps its data and mode.
for change in (overwrite, lambda path: os.chmod(path, 0o600)):
    os.link(f"{M}/rotten", f"{CLUSTER}/linked")
    before = get(f"{CLUSTER}/linked"), os.stat(f"{CLUSTER}/linked").st_mode
    change(f"{SRC}/rotten")
    mirror()
    same((get(f"{CLUSTER}/linked"), os.stat(f"{CLUSTER}/linked").st_mode), before)
    os.unlink(f"{CLUSTER}/linked")

# A file that is too large for the local file system does not stop the mirror.
def limit_size():
    signal.signal(signal.SIGXFSZ, signal.SIG_IGN)
    resource.setrlimit(resource.RLIMIT_FSIZE, (64 * MIB, 64 * MIB))
put(f"{SRC}/huge", b"")
os.truncate(f"{SRC}/huge", 65 * MIB)
put(f"{SRC}/later", b"later")
done = subprocess.run(command(1, "mirror", "/t", M), preexec_fn=limit_size, capture_output=True,
                      check=False)
check(done.returncode == 2 and b"/huge: not copied: File too large" in done.stderr, done)
same(get(f"{M}/later"), b"later")
os.unlink(f"{SRC}/huge")

# A path longer than PATH_MAX, with a hard link to its end.
fd = os.open(SRC, os.O_RDONLY)
for _ in range(30):
    os.mkdir("d" * 200, dir_fd=fd)
    fd = os.open("d" * 200, os.O_RDONLY, dir_fd=fd)
os.link(f"{SRC}/sly", "deep", dst_dir_fd=fd)
does(1, "mirror", "/t", M)
same(os.stat(f"{M}/sly").st_nlink, 2)
subprocess.run(["rm", "-rf", f"{SRC}/{'d' * 200}"], check=True)
mirror()

# A second run is refused while the first is stopped, and takes over after kill -9.
os.mkdir(f"{SRC}/many")
for number in range(60):
    put(f"{SRC}/many/{number:02}", os.urandom(MIB // 2))
for _ in tries(range(20), "the mirror ended before it was stopped"):
    shutil.rmtree(f"{M}/many", ignore_errors=True)
    with subprocess.Popen(command(1, "mirror", "/t", M)) as first:
        while first.poll() is None and not there(f"{M}/many/01"):
            pass
        first.send_signal(signal.SIGSTOP)
        is_incomplete = not there(f"{M}/many/59")
        second = attempt(1, "mirror", "/t", M)
        first.kill()
    if is_incomplete:
        break
check(is_incomplete and not there(f"{M}/.dfsd/end"))
check(second.returncode == 1 and b"another dfsctl mirror is running" in second.stderr, second)
before = inodes(f"{M}/many")
mirror()
check(before.items() <= inodes(f"{M}/many").items())

# Renamed files keep their copies.  The descriptors keep the inode numbers from being reused.
R, RM = f"{A}/r", f"{CLUSTER}/renamed"

def copies():
    """The inode of the copy of each regular file, by the inode of its source."""
    return {ino: os.stat(f"{RM}/{name}").st_ino
            for name, ino in inodes(R).items() if os.path.isfile(f"{R}/{name}")}

def mirror_renames():
    does(1, "mirror", "/r", RM)
    equal(R, RM)
    same(sorted(os.listdir(f"{RM}/.dfsd")), ["end", "source", "state"])

def rename_or_link(rng, fresh):
    names = sorted(inodes(R))
    old, other = (f"{R}/{name}" for name in rng.sample(names, 2))
    directory = rng.choice([R] + [f"{R}/{n}" for n in names if os.path.isdir(f"{R}/{n}")])
    action = rng.choice(["rename", "rename", "swap", "link"])
    if action == "link" and os.path.isfile(old):
        os.link(old, f"{directory}/{fresh}")
    elif action == "swap" and os.path.commonpath([old, other]) not in (old, other):
        for source, target in ((old, f"{R}/spare"), (other, old), (f"{R}/spare", other)):
            os.rename(source, target)
    elif os.path.commonpath([old, directory]) != old:
        os.rename(old, f"{directory}/{fresh}")

for directory in ("a", "a/b", "c", "d"):
    os.makedirs(f"{R}/{directory}")
    for name in "123":
        put(f"{R}/{directory}/{name}", os.urandom(5000))
mirror_renames()
first_copies, rng = copies(), random.Random(1)
pinned = [os.open(f"{RM}/{name}", os.O_RDONLY) for name in inodes(R)]
for run in range(12):
    for step in range(4):
        rename_or_link(rng, f"{rng.randrange(100)}.{run}.{step}")
    mirror_renames()
    same(copies(), first_copies, run)

# A renamed file that has changed on either side is written again.
os.mkdir(f"{R}/old")
for name in ("source", "local", "mode"):
    put(f"{R}/old/{name}", os.urandom(5000))
mirror_renames()
os.rename(f"{R}/old", f"{R}/new")
overwrite(f"{R}/new/source")
overwrite(f"{RM}/old/local")
os.chmod(f"{R}/new/mode", 0o600)
mirror_renames()

# A run dies in its second pass, at the large file.  The next one finds what that has set aside, also
# after further changes, and does not trust it.
def limit_fatally():
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    resource.setrlimit(resource.RLIMIT_FSIZE, (MIB // 2, MIB // 2))
os.rename(f"{R}/new", f"{R}/z")
put(f"{R}/y", bytes(MIB))
done = subprocess.run(command(1, "mirror", "/r", RM), preexec_fn=limit_fatally, check=False)
same((done.returncode, there(f"{RM}/.dfsd/end")), (-signal.SIGXFSZ, False))
overwrite(f"{RM}/.dfsd/moved/{os.stat(f'{R}/z/local').st_ino}")
with open(f"{RM}/.dfsd/moved/{os.stat(f'{R}/z/mode').st_ino}", "rb") as kept:
    os.unlink(f"{R}/z/source")
    os.rename(f"{R}/z", f"{R}/new")
    mirror_renames()
    check(os.path.samestat(os.fstat(kept.fileno()), os.stat(f"{RM}/new/mode")))
check(first_copies.items() <= copies().items())

# Refusals change nothing.
before = stamps()
os.makedirs(f"{CLUSTER}/untarred/.dfsd", mode=0o700)
put(f"{CLUSTER}/untarred/f", b"")
os.makedirs(f"{CLUSTER}/hidden/.dfsd", mode=0o700)
put(f"{CLUSTER}/hidden/.dfsd/end", b"")
shutil.copytree(f"{M}/.dfsd", f"{CLUSTER}/copied/.dfsd")
put(f"{CLUSTER}/copied/f", b"")
for message, *words in [
        ("is not empty and not a mirror", "/t", OUTSIDE),
        ("is not empty and not a mirror", "/t", f"{CLUSTER}/untarred"),
        ("is not empty and not a mirror", "/t", f"{CLUSTER}/hidden"),
        ("is a copy of a mirror", "/t", f"{CLUSTER}/copied"),
        (":/t, not ", "/t/many", M),
        ("is on a mount of dfsd", "/t", f"{A}/new"),
        ("No such file or directory", "/t", f"{CLUSTER}/no/parent"),
        ("Not a directory", "/t", f"{OUTSIDE}/f"),
        ("/none: not found", "/none", M),
        ("/t/sly: not a directory", "/t/sly", M),
        ("no such snapshot", "-f", "never", "/t", M),
        ("usage", "/t")]:
    refuses(1, message, 1, "mirror", *words)
check(all(there(f"{CLUSTER}/{name}") for name in ("untarred/f", "hidden/.dfsd/end", "copied/f")))
name, _, *rest = get(f"{M}/.dfsd/source").splitlines()
put(f"{M}/.dfsd/source", b"\n".join([name, b"999999999", *rest]), os.O_TRUNC)
refuses(1, "is newer than the cluster", 1, "mirror", "/t", M)
same((changed_since(before), os.listdir(OUTSIDE), there(f"{A}/new")), (set(), ["f"], False))
equal()
put(f"{M}/.dfsd/source", b"", os.O_TRUNC)
os.mkdir(f"{SRC}/.dfsd")
done = attempt(1, "mirror", "/t", M)
check(done.returncode == 2 and b".dfsd: not copied" in done.stderr, done)
equal()

# On a disk without ACLs, the mask does not become the group's permission.
if sys.platform == "linux":
    PLAIN = f"{CLUSTER}/plain"
    os.mkdir(PLAIN)
    os.mkdir(f"{A}/acl")
    put(f"{A}/acl/secret", b"secret", mode=0o600)
    subprocess.run(["setfacl", "-m", "u:65534:rw", f"{A}/acl/secret"], check=True)
    same(stat.S_IMODE(os.stat(f"{A}/acl/secret").st_mode), 0o660)
    subprocess.run(["mount", "-t", "ramfs", "ramfs", PLAIN], check=True)
    try:
        does(1, "mirror", "/acl", f"{PLAIN}/m")
        same(stat.S_IMODE(os.stat(f"{PLAIN}/m/secret").st_mode), 0o600)
    finally:
        subprocess.run(["umount", PLAIN], check=True)
    shutil.rmtree(f"{A}/acl")

# A full disk, whose lost+found stays; a mount point in the mirror.
if sys.platform == "linux":
    DISK = f"{M}/disk"
    os.makedirs(DISK)
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=8m", "tmpfs", DISK], check=True)
    try:
        os.mkdir(f"{DISK}/lost+found")
        refuses(1, "contains the mount point", 1, "mirror", "/t", M)
        refuses(1, "No space left on device: the mirror is incomplete", 1, "mirror", "/t/many", DISK)
        advice(refusal(1, "mirror", "/t/many", DISK),
               ": the mirror is incomplete: free some local space and run it again")
        check(not there(f"{DISK}/.dfsd/end") and not there(f"{DISK}/.dfsd/new"))
        subprocess.run(["mount", "-o", "remount,size=40m", DISK], check=True)
        does(1, "mirror", "/t/many", DISK)
        os.rmdir(f"{DISK}/lost+found")
        does(1, "mirror", "/t/many", DISK)
        equal(f"{SRC}/many", DISK)

        # The warning about set-ID files and devices that other users can reach.
        os.makedirs(f"{A}/s/private", mode=0o700)
        for name in ("private/program", "program"):
            put(f"{A}/s/{name}", b"")
            os.chmod(f"{A}/s/{name}", 0o4755)
        os.mknod(f"{A}/s/device", stat.S_IFCHR | 0o666, os.makedev(1, 3))
        for directory in (CLUSTER, M, DISK, f"{A}/s"):
            os.chmod(directory, 0o755)
        for options, mode, warning in (
                ("suid,dev", 0o755, b"/s/device: other users can reach set-ID files or devices, 2 in"),
                ("suid,nodev", 0o755, b"/s/program: other users can reach set-ID files or devices, 1"),
                ("nosuid,nodev", 0o755, None), ("suid,dev", 0o700, None)):
            subprocess.run(["mount", "-o", f"remount,{options}", DISK], check=True)
            os.chmod(DISK, mode)
            done = attempt(1, "-I", "mirror", "/s", f"{DISK}/s")
            check(done.returncode == 0 and (warning in done.stderr if warning else not done.stderr), done)
            done = attempt(1, "mirror", "/s", f"{DISK}/s")
            same((done.returncode, done.stderr), (0, b""))
        os.chmod(DISK, 0o755)
        advice(attempt(1, "-I", "mirror", "/s", f"{DISK}/s").stderr,
               "warning: {}: other users can reach set-ID files or devices, {} in all: "
               "keep the mirror below a directory that only root can enter")
        os.mkdir(f"{DISK}/root", 0o700)
        os.rename(f"{DISK}/s", f"{DISK}/root/s")
        done = attempt(1, "-I", "mirror", "/s", f"{DISK}/root/s")
        same((done.returncode, done.stderr), (0, b""))
        equal(f"{A}/s", f"{DISK}/root/s")
    finally:
        subprocess.run(["umount", DISK], check=True)

# The mirror may be the last copy.  A cluster that has not had its files is refused, whatever its index.
def source_lines(mirror):
    return get(f"{mirror}/.dfsd/source").splitlines()

def drop_identity(mirror, index):
    """Leaves the record of release 08799d31, which lacks the identity of the cluster."""
    name, _, local = source_lines(mirror)[:3]
    written = os.stat(f"{mirror}/.dfsd/source").st_mtime
    put(f"{mirror}/.dfsd/source", b"%s\n%d\n%s\n" % (name, index, local), os.O_TRUNC)
    os.utime(f"{mirror}/.dfsd/source", (written, written))

def is_refused(message, mirror):
    def everything():
        return {name: (ino, os.lstat(f"{mirror}/{name}").st_ctime_ns) for name, ino in inodes(mirror).items()}
    before = everything()
    while json.loads(does(1, "-j", "status"))["applied"] <= int(source_lines(mirror)[1]):
        does(1, "put", "/busy")
    refuses(1, message, 1, "mirror", "/k", mirror)
    same(everything(), before)
    check(there(f"{mirror}/.dfsd/end"))

def start():
    ctl("start", 1)
    ctl("wait", 1)

def new_cluster():
    ctl("stop", 1)
    shutil.rmtree(DB)
    start()
    does(1, "txn", data=b"mkdir /k\ncommit\n")

DB, OLDER, NEWER = f"{CLUSTER}/n1/db", f"{CLUSTER}/older", f"{CLUSTER}/newer"
new_cluster()
does(1, "put", "/k/old")
does(1, "mirror", "/k", OLDER)
with_identity = source_lines(OLDER)[2:]
check(with_identity[-1].startswith(b"id "), with_identity)
drop_identity(OLDER, 1)
does(1, "mirror", "/k", OLDER)
same(source_lines(OLDER)[2:], with_identity)
# It goes on after all files were replaced, and then their directory too.
for gone, name in ("/k/old", "second"), ("/k", "old"):
    drop_identity(OLDER, 1)
    subprocess.run(["rm", "-r", A + gone], check=True)
    os.makedirs(f"{A}/k", exist_ok=True)
    does(1, "put", f"/k/{name}")
    does(1, "mirror", "/k", OLDER)
    same(sorted(os.listdir(OLDER)), [".dfsd", name])

# The node loses a file with the end of its log, and is salvaged.
ctl("stop", 1)
subprocess.run(["cp", "-a", DB, f"{DB}.saved"], check=True)
start()
does(1, "put", "/k/lost")
does(1, "mirror", "/k", NEWER)
ctl("stop", 1)
shutil.rmtree(DB)
os.rename(f"{DB}.saved", DB)
cluster_name = source_lines(NEWER)[0].decode().split(":")[0]
subprocess.run([f"{os.environ['BIN']}/dfsd", "-f", f"{CLUSTER}/n1/conf", "-S", cluster_name],
               stdout=subprocess.DEVNULL, check=True)
start()
eventually(lambda: json.loads(does(1, "-j", "show", "recoveries"))["recoveries"])
is_refused("has lost in a recovery", NEWER)
for _ in range(2):
    does(1, "mirror", "/k", OLDER)

new_cluster()
is_refused("another cluster of this name", NEWER)
drop_identity(NEWER, int(source_lines(NEWER)[1]))
is_refused("another cluster of this name", NEWER)
drop_identity(NEWER, 1)
is_refused("has no file in common", NEWER)
does(1, "put", "/k/old")
is_refused("has no file in common", NEWER)
does(1, "put", "/k/lost")
is_refused("has no file in common", NEWER)
# Not even without any of the mirror's inode numbers, if its directory has no files.
for number in range(30):
    put(f"{A}/k/{number}", b"")
subprocess.run(["rm", "-r", f"{A}/k"], check=True)
os.mkdir(f"{A}/k")
does(1, "put", "/elsewhere")
is_refused("has no file in common", NEWER)
does(1, "put", "/k/old")
os.unlink(f"{NEWER}/.dfsd/state")
is_refused("has no file in common", NEWER)
_, record = advice(refusal(1, "mirror", "/k", NEWER),
                   "{}: use a new directory, or empty its file .dfsd/{} to overwrite it")
does(1, "mirror", "/k", f"{NEWER}.2")
equal(f"{A}/k", f"{NEWER}.2")
check(there(f"{NEWER}/lost"))
put(f"{NEWER}/.dfsd/{record}", b"", os.O_TRUNC)
does(1, "mirror", "/k", NEWER)
same(sorted(os.listdir(NEWER)), [".dfsd", "old"])
