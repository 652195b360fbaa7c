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

"""adopt.py: at 95 % full, files that were removed, replaced, emptied or renamed are restored, and
the restore is undone and repeated, without writing any file data."""

# setup: export DFSD_SEGMENT_MIB=8
# cluster_up 2 -g 'reserve 64M'
# setup: disks_up 512 512
# time limit: 3 * LIMIT

import contextlib
import glob
import io
import os
import re
import shlex
import shutil
import subprocess
import tarfile

from advice import advice
from files import command, does
from lockers import ctl, pids_of
from nodes import CLUSTER, A, B, check, eventually, get, put, same

MIB, HEAD = 1 << 20, 8192

def make(path, size=MIB):
    """Only the first bytes are written, which saves time."""
    with open(A + path, "wb", buffering=0) as file:
        file.write(os.urandom(HEAD))
        os.posix_fallocate(file.fileno(), 0, size)

def tree(top=""):
    found = {}
    for at, _, names in os.walk(A + top):
        found[at] = os.stat(at).st_mtime_ns
        for path in (f"{at}/{name}" for name in names):
            with open(path, "rb", buffering=0) as file:
                # A read from the page cache would not wait for the file's queue.
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
                stat = os.fstat(file.fileno())
                found[path] = stat.st_size, stat.st_mode, stat.st_nlink, hash(file.read(HEAD))
    return found

def stored():
    """The backing files that have data, each with the time of its last write."""
    stats = {}
    for path in glob.glob(f"{CLUSTER}/n1/db/data/*/*"):
        # A checkpoint may be unlinking dead files.
        with contextlib.suppress(FileNotFoundError):
            stats[path] = os.stat(path)
    return {(path, stat.st_mtime_ns) for path, stat in stats.items() if stat.st_size}

def restore(*words):
    return shlex.split(does(1, "snapshot", "restore", *words).decode())[5:]

def survives(mistake):
    name, good = mistake.__name__, tree()
    does(1, "snapshot", "take", name)
    mistake()
    # Reading the tree has waited for the queued writes.
    bad, before = tree(), stored()
    undo = restore(name, "/")
    same(tree(), good, name)
    restore(*undo)
    same(tree(), bad, name)
    restore(name, "/")
    same(tree(), good, name)
    same(stored() - before, set(), name)

def begin(node, *words):
    return subprocess.Popen(command(node, "-Iy", "snapshot", "restore", *words), stdin=subprocess.DEVNULL,
                            stdout=subprocess.DEVNULL, stderr=subprocess.PIPE)

def saved(name, sizes):
    """Creates a directory with these files, and a snapshot of the same name."""
    for path, size in sizes.items():
        os.makedirs(os.path.dirname(f"{A}/{name}/{path}"), exist_ok=True)
        put(f"{A}/{name}/{path}", os.urandom(size))
    does(1, "snapshot", "take", name)
    return tree(f"/{name}")

# A restored file gets its attributes back.
good = saved("mode", {"f": HEAD})
shutil.rmtree(f"{A}/mode")
restore("mode", "/mode")
os.utime(f"{A}/mode/f")
os.chmod(f"{A}/mode/f", 0o777)
restore("mode", "/mode")
same(tree("/mode"), good)

# A name outside the destination stays, as a file of its own.
os.rename(f"{A}/mode", f"{A}/mode.old")
other = tree("/mode.old")
restore("mode", "/mode")
same((tree("/mode"), tree("/mode.old")), (good, other))

# An adoption overdraws the quota only after the earlier writes.
good = saved("bytes", {"a/small": 100, "box": 100 << 10})
does(1, "quota", "-b", "150K", "/bytes")
shutil.rmtree(f"{A}/bytes/a")
put(f"{A}/bytes/box", os.urandom(100 << 10), os.O_TRUNC)
restore("bytes", "/bytes")
same(tree("/bytes"), good)

# The quota has no inode for a directory of parked files.
good = saved("inodes", {"a": HEAD, "b": HEAD})
does(1, "quota", "-i", "3", "/inodes")
os.unlink(f"{A}/inodes/a")
os.rename(f"{A}/inodes/b", f"{A}/inodes/c")
before = stored()
restore("inodes", "/inodes")
same((tree("/inodes"), stored() - before), (good, set()))

# Of two restores that want the same data, one copies it.
good = saved("race", {f"{n % 3}/{n}": HEAD for n in range(30)})
shutil.rmtree(f"{A}/race")
restore("-n", "race", "/race")
for n, process in [(n, begin(1, "race", "/race", f"/race{n}")) for n in (1, 2)]:
    errors = process.communicate()[1]
    same(process.returncode, 0, errors)
    same({p.replace(f"/race{n}", "/race"): v for p, v in tree(f"/race{n}").items()}, good)
    shutil.rmtree(f"{A}/race{n}")

# A restore of one file, as if it had been killed before its rename.  The quota forbids a copy.
def logged_names():
    logs = map(get, glob.glob(f"{CLUSTER}/n1/db/wal/*"))
    return {name for log in logs for name in re.findall(rb"\.dfsd-restore-[0-9a-f]{16}", log)}
good, known = saved("killed", {"f": HEAD}), logged_names()
os.unlink(f"{A}/killed/f")
restore("killed", "/killed/f")
[temporary] = logged_names() - known
os.rename(f"{A}/killed/f", f"{A}/killed/{temporary.decode()}")
os.chmod(f"{A}/killed/{temporary.decode()}", 0o600)
does(1, "quota", "-b", "12K", "/killed")
restore("killed", "/killed/f")
same(os.listdir(f"{A}/killed"), ["f"])
same(tree("/killed")[f"{A}/killed/f"], good[f"{A}/killed/f"])

for directory in ("www", "other", "mail"):
    os.mkdir(f"{A}/{directory}")
make("/mail/box")
does(1, "quota", "-b", "1536K", "/mail")
count = 0
while (fs := os.statvfs(A)).f_bavail * 20 > fs.f_blocks:
    make(f"/{'www' if count % 10 else 'other'}/{count}", 12 * MIB)
    count += 1
os.link(f"{A}/www/1", f"{A}/www/link")

@survives
def removed():
    shutil.rmtree(f"{A}/www")

# A repetition reads none of the files to compare them.
def bytes_read():
    with open(f"/proc/{raftd}/io") as file:
        return int(file.readline().split()[1])
raftd = int(dict(line.split() for line in pids_of(1).splitlines())[b"raftd"])
start = bytes_read()
same(does(1, "snapshot", "restore", "-n", "removed", "/"), b"")
check(bytes_read() - start < count * 6 * MIB)

@survives
def emptied():
    before = stored()
    for path in glob.glob(f"{A}/www/*"):
        os.truncate(path, 0)
    same(stored() - before, set())

@survives
def replaced():
    make("/www/new")
    os.rename(f"{A}/www/new", f"{A}/www/2")
    # The quota has no room for both.
    make("/mail/box")

with open(f"{A}/www/3", "rb") as kept:
    @survives
    def renamed():
        os.rename(f"{A}/www", f"{A}/www.old")
        os.chmod(f"{A}/www.old/4", 0o600)
        os.rename(f"{A}/mail", f"{A}/mail.old")
        for old, new in (("0", "x"), ("10", "0"), ("x", "10")):
            os.rename(f"{A}/other/{old}", f"{A}/other/{new}")
    same(os.fstat(kept.fileno()).st_ino, os.stat(f"{A}/www/3").st_ino)

# No link leads out of a quota, so the restore removes the file and waits until it is closed.
good, before = tree(), stored()
os.rename(f"{A}/mail", f"{A}/mail.old")
with open(f"{A}/mail.old/box", "rb"):
    process = begin(1, "renamed", "/")
    advice(next(line for line in process.stderr if b"waiting" in line),
           "{}: waiting for the removed file that has its data: close that file in all programs, "
           "or it is copied; if the copy fails, close it and repeat the restore")
errors = process.communicate()[1]
same((process.returncode, tree(), stored() - before), (0, good, set()), errors)

# Open files follow the inode to its new backing file, while the old one gets another owner.
os.mkdir(f"{A}/d")
old, new = os.urandom(HEAD), bytes(3 * HEAD) + b"new"
put(f"{A}/d/f", old)
does(1, "snapshot", "take", "open")
readers = [os.open(f"{mount}/d/f", os.O_RDONLY) for mount in (A, B)]
check(all(os.pread(fd, MIB, 0) == old for fd in readers))
put(f"{A}/d/f", new, os.O_TRUNC)
restore("open", "/d/f", "/d/g")
put(f"{A}/d/g", b"other")
eventually(lambda: all(os.pread(fd, MIB, 0) == new for fd in readers))
for fd in readers:
    os.close(fd)
want = {"./f": new, "./g": b"other" + old[5:]}
same(get(f"{B}/d/g"), want["./g"])

# An offline export finds the files, at the checkpoint and in the log.
def exported(*words):
    program = [command(1)[0], "-D", f"{CLUSTER}/n1/db", "export", *words, "/d"]
    done = subprocess.run(program, stdout=subprocess.PIPE, check=False)
    with tarfile.open(fileobj=io.BytesIO(done.stdout)) as tar:
        return {m.name: tar.extractfile(m).read() for m in tar if m.name in want}
for action in ("stop", "start", "wait"):
    ctl(action, 1)
for name in want:
    put(f"{A}/d/{name}", b"logged", os.O_APPEND | os.O_SYNC)
    want[name] += b"logged"
ctl("kill", 1)
same(exported(), want)
same(exported("-f", "open"), {"./f": old})
