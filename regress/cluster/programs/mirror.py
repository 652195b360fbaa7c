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

"""mirror.py: the checks of mirror.sh, run by nodes.py."""

import os
import resource
import shutil
import signal
import subprocess
import sys

import trees
from files import attempt, command, does, inodes, refuses
from nodes import CLUSTER, A, check, get, put, same, there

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
for _ in range(20):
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
name, _, identity = get(f"{M}/.dfsd/source").splitlines()
put(f"{M}/.dfsd/source", b"\n".join([name, b"999999999", identity]), os.O_TRUNC)
refuses(1, "is newer than the cluster", 1, "mirror", "/t", M)
same((changed_since(before), os.listdir(OUTSIDE), there(f"{A}/new")), (set(), ["f"], False))
equal()
put(f"{M}/.dfsd/source", b"", os.O_TRUNC)
os.mkdir(f"{SRC}/.dfsd")
done = attempt(1, "mirror", "/t", M)
check(done.returncode == 2 and b".dfsd: not copied" in done.stderr, done)
equal()

# A full disk, whose lost+found stays; a mount point in the mirror.
if sys.platform == "linux":
    DISK = f"{M}/disk"
    os.makedirs(DISK)
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=8m", "tmpfs", DISK], check=True)
    try:
        os.mkdir(f"{DISK}/lost+found")
        refuses(1, "contains the mount point", 1, "mirror", "/t", M)
        refuses(1, "No space left on device: the mirror is incomplete", 1, "mirror", "/t/many", DISK)
        check(not there(f"{DISK}/.dfsd/end") and not there(f"{DISK}/.dfsd/new"))
        subprocess.run(["mount", "-o", "remount,size=40m", DISK], check=True)
        does(1, "mirror", "/t/many", DISK)
        os.rmdir(f"{DISK}/lost+found")
        does(1, "mirror", "/t/many", DISK)
        equal(f"{SRC}/many", DISK)
    finally:
        subprocess.run(["umount", DISK], check=True)
