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

"""snapmount.py: the snapshot mount.  Each node shows every snapshot as the tree was, from the
moment at which it is taken until it is dropped, and also without a quorum."""

# cluster_up 3 -o "ahead yes"
# setup: for n in $NODE_LIST; do mount_more "$n" "$CLUSTER/n$n/snap" "snapshots yes"; done
# setup: mount_more 2 "$CLUSTER/n2/home" "$(printf 'snapshots public\n\tsubtree /home')"
# setup: mount_more 1 "$CLUSTER/n1/hasty" "timeout 3"
# time limit: 300

import contextlib
import errno
import fcntl
import json
import os
import random
import re
import signal
import stat
import subprocess
import sys
import time

from files import does, stored_as
from lockers import ctl, dfsctl, leader, pids_of, shown
from nodes import (
    CLUSTER,
    MOUNTS,
    A,
    B,
    C,
    check,
    eventually,
    fails,
    get,
    hold,
    mkfile,
    nobody,
    processes,
    put,
    same,
    there,
)

os.umask(0o022)
MIB = 1 << 20
LINUX = sys.platform == "linux"
SNAPS = S1, S2, S3 = [f"{CLUSTER}/n{node}/snap" for node in (1, 2, 3)]
HOME = f"{CLUSTER}/n2/home"

def take(name, node=1):
    does(node, "snapshot", "take", name)

def drop(name, node=1):
    does(node, "snapshot", "drop", name)

def overwrite(path, offset, data):
    with open(path, "r+b", buffering=0) as file:
        os.pwrite(file.fileno(), data, offset)

def data_ranges(path):
    ranges, end = [], 0
    with open(path, "rb") as file:
        while True:
            try:
                start = os.lseek(file.fileno(), end, os.SEEK_DATA)
            except OSError as e:
                same(e.errno, errno.ENXIO)
                return ranges
            end = os.lseek(file.fileno(), start, os.SEEK_HOLE)
            ranges.append((start, end))

def describe(path):
    """All that a snapshot keeps of a file or a tree."""
    st = os.lstat(path)
    found = {"stat": (st.st_mode, st.st_nlink, st.st_uid, st.st_gid, st.st_size, st.st_mtime_ns)}
    if stat.S_ISLNK(st.st_mode):
        found["target"] = os.readlink(path)
    elif LINUX:
        found["xattrs"] = {name: os.getxattr(path, name) for name in os.listxattr(path)}
    if stat.S_ISREG(st.st_mode):
        found["data"] = hash(get(path)), LINUX and data_ranges(path)
    if stat.S_ISDIR(st.st_mode):
        found["entries"] = {name: describe(f"{path}/{name}") for name in os.listdir(path)}
    return found

def compare(got, want, path):
    same(sorted(got.get("entries", ())), sorted(want.get("entries", ())), path)
    for name, entry in want.get("entries", {}).items():
        compare(got["entries"][name], entry, f"{path}/{name}")
    same(got, want, path)

trees = {}
def take_and_record(name):
    take(name)
    trees[name] = describe(A)

def check_trees(snaps):
    for snap in snaps:
        for name, tree in trees.items():
            compare(describe(f"{snap}/{name}"), tree, f"{snap}/{name}")

# Three snapshots, with each kind of change between them.
same(os.listdir(S1), [])
take_and_record("empty")
os.makedirs(f"{A}/home/ann/deep")
os.makedirs(f"{A}/doomed/dir")
for n in range(200):
    mkfile(f"{A}/doomed/dir/{n:0100}")
for name, size in {"inline": 100, "grows": 1000, "over": 3 * MIB + 5, "append": MIB + 5000, "cut": 2 * MIB,
                   "punch": 3 * MIB, "moved": 5000, "replaced": 70000}.items():
    put(f"{A}/{name}", os.urandom(size))
put(f"{A}/doomed/file", os.urandom(MIB + 1))
put(f"{A}/home/ann/open", b"open")
put(f"{A}/home/ann/secret", b"secret", mode=0o600)
put(f"{A}/sparse", b"head" * 2000)
overwrite(f"{A}/sparse", 3 * MIB + 4096, b"tail")
os.truncate(f"{A}/sparse", 6 * MIB)
os.link(f"{A}/over", f"{A}/doomed/link")
os.symlink("over", f"{A}/symlink")
os.mkfifo(f"{A}/fifo")
if LINUX:
    os.setxattr(f"{A}/inline", "user.changed", b"1")
    os.setxattr(f"{A}/inline", "user.removed", b"2" * 5000)
    subprocess.run(["setfacl", "-m", "u:65534:r", f"{A}/home/ann/secret"], check=True)
take_and_record("one")
overwrite(f"{A}/inline", 3, b"new")
overwrite(f"{A}/grows", 900, bytes(9000))
overwrite(f"{A}/over", MIB - 2, b"both")
overwrite(f"{A}/sparse", MIB + 1, b"in a hole")
overwrite(f"{A}/sparse", 3 * MIB + 65536, b"beside data")
put(f"{A}/append", b"more" * 3000, os.O_APPEND)
os.truncate(f"{A}/cut", 5000)
os.rename(f"{A}/moved", f"{A}/replaced")
os.chown(f"{A}/fifo", 7, 8)
subprocess.run(["rm", "-rf", f"{A}/doomed"], check=True)
if LINUX:
    subprocess.run(["fallocate", "-p", "-o", "5000", "-l", "2M", f"{A}/punch"], check=True)
    os.setxattr(f"{A}/inline", "user.changed", b"3")
    os.setxattr(f"{A}/inline", "user.added", b"4")
    os.removexattr(f"{A}/inline", "user.removed")
    subprocess.run(["setfacl", "-b", f"{A}/home/ann/secret"], check=True)
take_and_record("two")
overwrite(f"{A}/over", 0, os.urandom(4 * MIB))
overwrite(f"{A}/append", MIB + 4000, bytes(9000))
os.truncate(f"{A}/cut", 3 * MIB)
put(f"{A}/punch", b"rewritten", os.O_TRUNC)
check_trees(SNAPS)

# Programs take the versions of a file for different files, and its links for one.
check(os.path.samefile(f"{S1}/one/over", f"{S1}/one/doomed/link"))
same(subprocess.run(["diff", "-q", f"{S1}/one/over", f"{S1}/two/over"], capture_output=True,
                    check=False).returncode, 1)
subprocess.run(["cp", f"{S1}/one/inline", f"{A}/inline"], check=True)
same(get(f"{B}/inline"), get(f"{S2}/one/inline"))

# Nothing can be changed.  Locks and reads cost no log entry.
fails(errno.EROFS, put, f"{S1}/one/inline", b"")
fails(errno.EROFS, os.unlink, f"{S1}/one/inline")
fails(errno.EROFS, os.mkdir, f"{S1}/three")
fails(errno.EROFS, os.rmdir, f"{S1}/empty")
fails(errno.ENOENT, os.stat, f"{S1}/{'n' * 255}")
flags = os.ST_RDONLY | os.ST_NOSUID | (os.ST_NODEV if LINUX else 0)
same(os.statvfs(S1).f_flag & flags, flags)
with open(f"{S1}/one/over", "rb") as file:
    # On OpenBSD, the two kinds of lock conflict.
    fcntl.flock(file, fcntl.LOCK_EX if LINUX else fcntl.LOCK_SH)
    fcntl.lockf(file, fcntl.LOCK_SH)
    os.fsync(file.fileno())
    same(shown(1), [])

# Permissions are those of the snapshot.  A subtree hides the rest, and snapshots that lack it.
same([stat.S_IMODE(os.stat(top).st_mode) for top in (S2, HOME)], [0o700, 0o755])
same(os.listdir(HOME), ["one", "two"])
fails(errno.ENOENT, os.stat, f"{HOME}/empty")
compare(describe(f"{HOME}/one"), trees["one"]["entries"]["home"], HOME)
same(subprocess.check_output(["/bin/pwd", "-P"], cwd=f"{HOME}/one/ann/deep/..").decode(),
     os.path.realpath(HOME) + "/one/ann\n")
listed = subprocess.check_output(["ls", "-ai", f"{HOME}/one"]).split()
same(int(listed[listed.index(b"..") - 1]), os.stat(HOME).st_ino)
def as_user():
    fails(errno.EACCES, os.listdir, S2)
    fails(errno.EACCES, get, f"{S2}/one/home/ann/open")
    same(get(f"{HOME}/two/ann/open"), b"open")
    fails(errno.EACCES, get, f"{HOME}/two/ann/secret")
    if LINUX:
        same(get(f"{HOME}/one/ann/secret"), b"secret")
nobody(as_user)
# The path of a snapshot is not taken for one of the live tree.
check(subprocess.run(dfsctl(1, "rm", f"{S1}/inline"), capture_output=True,
                     check=False).returncode == 1)
check(there(f"{A}/inline"))

# A take includes what another node has acknowledged before its commit.  Every node shows a take
# and a drop at once, and the new snapshot when a name is used again.
for n in range(5):
    held = hold("")
    take("again", node=2)
    for snap in reversed(SNAPS):
        check(there(f"{snap}/again/{held}/busy.last"), snap, n)
        same(os.listdir(snap), ["empty", "one", "two", "again"])
    drop("again", node=1 + n % 3)
    for snap in reversed(SNAPS[n % 2:]):
        same(os.listdir(snap), ["empty", "one", "two"])
        check(not there(f"{snap}/again"), snap, n)

# A drop ends the reads of open files, although their pages are cached.
take("open")
fd, other = (os.open(f"{S2}/{name}/over", os.O_RDONLY) for name in ("open", "two"))
os.pread(fd, 10, 0)
drop("open")
take("open")
def is_stale():
    try:
        os.pread(fd, 10, 0)
    except OSError as e:
        return e.errno == errno.ESTALE
    return False
eventually(is_stale)
fails(errno.ESTALE, os.fstat, fd)
check(os.pread(other, 10, 0) == get(f"{S1}/two/over")[:10])
os.close(fd)
os.close(other)
drop("open")

# Reads race with the first overwrite of each extent.  A reader never sees the new data.
old = os.urandom(12 * MIB)
put(f"{A}/raced", old)
def race(worker):
    if worker == 0:
        try:
            for extent in random.sample(range(12), 12):
                overwrite(f"{A}/raced", extent * MIB, bytes(MIB))
        finally:
            mkfile(f"{CLUSTER}/raced")
        return True
    fd = os.open(f"{SNAPS[worker - 1]}/race/raced", os.O_RDONLY | getattr(os, "O_DIRECT", 0))
    while not there(f"{CLUSTER}/raced"):
        at = random.randrange(len(old))
        check(os.pread(fd, 300000, at) == old[at:at + 300000], worker, at)
    return True
take("race")
processes(4, race)

# A long truncation copies in many entries, and outlasts the timeout.  The write after it stays.
# With 8 extents in an entry, it needs 24 round trips of 140 ms.
EXTENTS = 24 * 8
def sample(path):
    with open(path, "rb") as file:
        starts = (os.pread(file.fileno(), 100, extent * MIB) for extent in range(EXTENTS))
        return hash((file.read(32 * MIB), *starts))
put(f"{A}/long", old)
with open(f"{A}/long", "r+b", buffering=0) as file:
    for extent in range(12, EXTENTS):
        os.pwrite(file.fileno(), b"sparse", extent * MIB)
long = sample(f"{A}/long")
take("long")
# Only Linux can delay the network.
if LINUX:
    ctl("far", 140, 1)
began, path = time.monotonic(), f"{CLUSTER}/n1/hasty/long" if LINUX else f"{A}/long"
os.truncate(path, 1)
put(path, b"short")
if LINUX:
    check(time.monotonic() - began > 3)
    ctl("heal")
same(get(f"{C}/long"), b"short")
same(sample(f"{S3}/long/long"), long)
same(sample(f"{S2}/long/long"), long)

# A corrupt block that only a snapshot has is repaired.
rotten = stored_as(2, old[:MIB])
check(rotten)
for path in rotten:
    overwrite(path, 100, bytes([old[100] ^ 1]))
check(get(f"{S2}/race/raced") == old)

# A stalled export delays nobody.  Its snapshot is not shown, and ends with it.
def listed_count():
    return len(json.loads(does(1, "-j", "show", "snapshots"))["snapshots"])
names, count = os.listdir(S1), listed_count()
def stalled_export(*words):
    child = subprocess.Popen(dfsctl(1, "export", *words), stdout=subprocess.PIPE, bufsize=0)
    child.stdout.read(1)
    return child
exports = stalled_export(), stalled_export("-f", "long")
put(f"{A}/raced", b"meanwhile")
same((os.listdir(S1), listed_count()), (names, count + 1))
def drops():
    return subprocess.run(dfsctl(2, "snapshot", "drop", "long"), capture_output=True,
                          check=False).returncode == 0
check(not drops())
for child in exports:
    child.kill()
    child.wait()
eventually(drops)
drop("race")
eventually(lambda: listed_count() == count - 2)

# Without a quorum, also after a crash.  Only data that the end of the log may have changed fail.
put(f"{A}/last", old[:MIB])
alone = leader()
snap, peers = SNAPS[alone - 1], [node for node in (1, 2, 3) if node != alone]
raftds = [int(re.search(rb"raftd (\d+)", pids_of(node))[1]) for node in peers]
# For a second after this, no peer has a read lease that would keep the write out of the log.
take("last")
fd = os.open(f"{MOUNTS[alone - 1]}/last", os.O_WRONLY)
for pid in raftds:
    os.kill(pid, signal.SIGSTOP)
writer = subprocess.Popen(["echo", "uncommitted"], stdout=fd, stderr=subprocess.DEVNULL)
check_trees([snap])
ctl("kill", 1, 2, 3)
writer.wait()
with contextlib.suppress(OSError):
    os.close(fd)
ctl("start", alone)
eventually(lambda: there(f"{snap}/last"))
check_trees([snap])
fails(errno.EIO, get, f"{snap}/last/last")
ctl("start", *peers)
ctl("wait", 1, 2, 3)
check(get(f"{snap}/last/last") == old[:MIB])
drop("one")
del trees["one"]
check_trees(SNAPS)
does(1, "verify")
