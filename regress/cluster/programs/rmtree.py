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

"""rmtree.py: dfsctl rm -r removes a tree in few commits, survives a kill, and spares whatever is
outside the tree.  inuse.py has the directories in use, and snapfull.py the full disk."""

# cluster_up 3
# afterwards: must_trees_equal .

import contextlib
import errno
import io
import json
import os
import pty
import signal
import subprocess
import tarfile
import time

from files import attempt, command, does, listing, refuses, used
from lockers import ctl
from nodes import A, B, check, eventually, fails, get, mkfile, put, same, there

# Enough files for eight commits, so that a removal can be stopped halfway.
MANY = [f"big/f{n}" for n in range(8000)]
LONG = "n" * 255


def make(path, names):
    """Imports empty files, with their directories."""
    archive = io.BytesIO()
    with tarfile.open(fileobj=archive, mode="w") as tar:
        for name in names:
            tar.addfile(tarfile.TarInfo(name))
    does(1, "import", path, data=archive.getvalue())


def entries(path):
    return [entry["name"] for entry in json.loads(does(1, "-j", "ls", "-R", path))["entries"]]


def is_gone(path):
    return b"not found" in attempt(1, "ls", path).stderr


def flushes():
    return [json.loads(does(node, "-j", "show", "log"))["flushes"] for node in (1, 2, 3)]


def remove(path, node=1):
    done = attempt(node, "rm", "-r", path)
    same((done.returncode, done.stdout, done.stderr), (0, b"", b""), path)
    check(is_gone(path), path)


@contextlib.contextmanager
def halfway(path, stderr=subprocess.PIPE):
    """Suspends the removal of a tree with MANY after its first commit there, and resumes it."""
    def has_begun():
        child.send_signal(signal.SIGCONT)
        child.send_signal(signal.SIGSTOP)
        return os.stat(f"{A}{path}/big").st_mtime_ns != before

    before = os.stat(f"{A}{path}/big").st_mtime_ns
    child = subprocess.Popen(command(1, "rm", "-r", path), stderr=stderr)
    try:
        eventually(has_begun)
        check(entries(f"{path}/big"), "stopped too late")
        yield child
    finally:
        child.send_signal(signal.SIGCONT)
        child.wait()


def descend(top, names):
    """Creates nested directories, whose path may be too long for one call, and opens the last."""
    fd = os.open(top, os.O_RDONLY)
    for name in names:
        os.mkdir(name, dir_fd=fd)
        below = os.open(name, os.O_RDONLY, dir_fd=fd)
        os.close(fd)
        fd = below
    return fd


def fill(fd, count):
    for n in range(count):
        os.close(os.open(f"f{n}", os.O_CREAT, dir_fd=fd))


# The flushes of all nodes together stay below 0.1 a file, also with small directories.
names = [f"d{n // 100}/e{n // 5}/f{n}" for n in range(3000)]
for node in 1, 2:
    make("/t", names)
    before = flushes()
    remove("/t", node)
    eventually(lambda: used(1)[1] == 1, "inodes are left")
    counts = [new - old for old, new in zip(before, flushes(), strict=True)]
    print(f"flushes for {len(names)} files: {counts}")
    check(sum(counts) <= len(names) / 10, counts)

# Refusals change nothing.
make("/keep", ["dir/file"])
put(f"{A}/keep/dir/file", b"kept")
os.symlink("keep", f"{A}/link")
before = listing(1)
for path in "/", "//", A, f"{A}/":
    for option in "-r", "-rf":
        refuses(1, "the root directory cannot be changed", 1, "rm", option, path)
for message, path in [
    ("must begin with /", "keep"), ("must begin with /", ""), ("must not contain . or ..", "/keep/.."),
    ("must not contain . or ..", "/keep/."), ("/none: not found", "/none"),
    ("/a\\x0a\\x1b\\xff: not found", b"/a\n\x1b\xff"), ("not a directory", "/link/dir"),
    ("not a directory", "/keep/dir/file/x"),
]:
    refuses(1, message, 1, "rm", "-r", path)
refuses(1, "usage: dfsctl rm", 1, "rm", "-r", "-c", "1.1", "/keep")
refuses(1, "usage: dfsctl rm", 1, "rm", "-r", "/keep", "/link")
refuses(1, "not empty", 1, "rm", "/keep")
refuses(1, "/keep/dir is in use", 2, "lock", "/keep/dir",
        "env", "-u", "DFSD_LOCKS", "-u", "DFSD_LOCK_FENCE", *command(1, "rm", "-r", "/keep"))
done = subprocess.run(command(1, "-I", "rm", "-r", "/keep"), capture_output=True, check=False,
                      start_new_session=True)
check(done.returncode == 1 and b"no terminal to ask on" in done.stderr, done)
done = subprocess.run(command(1, "rm", "-r", "/keep"), capture_output=True, check=False, user=65534)
check(done.returncode == 1 and b"need root" in done.stderr, done)
same(listing(1), before)

# An operand that is no directory is removed itself.
remove("/link/")
mkfile(f"{A}/plain")
remove("/plain")
os.mkdir(f"{A}/empty")
does(1, "rm", "-Iyr", "/empty")

# Nothing outside the tree is lost: targets of links, other names, open files and snapshots.
make("/t", ["sub/open", "sub/\n\x1b[2J", f"{LONG}/{LONG}"])
put(f"{A}/t/sub/open", b"open")
mkfile(os.fsencode(A) + b"/t/\xff")
os.mkfifo(f"{A}/t/fifo")
os.symlink("../keep", f"{A}/t/relative")
os.symlink("/keep/dir", f"{A}/t/sub/absolute")
os.link(f"{A}/keep/dir/file", f"{A}/t/hard")
os.link(f"{A}/t/hard", f"{A}/t/sub/hard")
before = entries("/t")
does(1, "snapshot", "take", "before")
does(1, "quota", "-i", "1", "/t/" + LONG)
eventually(lambda: b"counting" not in does(1, "quota"))
fails(errno.EDQUOT, mkfile, f"{A}/t/{LONG}/more")
with open(f"{B}/t/sub/open", "rb") as file:
    remove(f"{A}/t//")
    check(not there(f"{A}/t"))
    same(file.read(), b"open")
same((get(f"{A}/keep/dir/file"), os.stat(f"{A}/keep/dir/file").st_nlink), (b"kept", 1))
does(1, "snapshot", "restore", "before", "/t")
same(entries("/t"), before)
does(1, "snapshot", "drop", "before")
does(1, "lock", "/t", *command(1, "rm", "-r", "/t"))

# Paths may be longer than a transaction can hold.
os.mkdir(f"{A}/t")
fd = descend(f"{A}/t", [LONG] * 300)
fill(fd, 20)
os.close(fd)
remove("/t")

# A killed removal leaves files only where they were, and a repetition finishes it.
make("/t", MANY)
before = set(entries("/"))
with halfway("/t") as child:
    child.kill()
same(child.returncode, -signal.SIGKILL)
check(set(entries("/")) < before)
remove("/t")

# Another node moves out the directory that is being emptied, and one with long paths that is listed
# but not entered.  What it creates meanwhile is removed.
make("/t", MANY)
os.mkdir(f"{A}/t/deep")
fd = descend(f"{A}/t/deep", [LONG] * 20)
fill(fd, 5)
with halfway("/t") as child:
    os.rename(f"{B}/t/big", f"{B}/keep/big")
    os.rename(f"{B}/t/deep", f"{B}/keep/deep")
    os.makedirs(f"{B}/t/new/dir")
    before = entries("/keep")
same((child.returncode, child.stderr.read()), (0, b""))
check(is_gone("/t"))
same(entries("/keep"), before)
same(len(os.listdir(fd)), 5)
os.close(fd)

# A second removal overtakes the first, which shows its progress on a terminal.
make("/t", MANY)
master, terminal = pty.openpty()
with halfway("/t", terminal) as child:
    # dfsctl leaves 0.2 seconds between progress lines, which a fast machine might not need here.
    due = time.monotonic() + 0.2
    remove("/t/big", 2)
    eventually(lambda: time.monotonic() > due)
    put(f"{B}/t/big", b"a file in its place")
same(child.returncode, 0)
check(is_gone("/t"))
os.close(terminal)
check(b"/t: " in (shown := os.read(master, 4096)) and b" removed, " in shown, shown)

# A tree with the same names takes the place of the one that is being removed.
make("/t", MANY)
make("/next", MANY)
with halfway("/t") as child:
    does(2, "txn", data=b"rename /next /t exchange\ncommit\n")
same(child.returncode, 1)
same(child.stderr.read(), b"dfsctl: /t: replaced during the removal: the tree is partly removed\n")
same(len(entries("/t/big")), len(MANY))
remove("/next")

# Without a quorum nothing is removed.
ctl("pause", 2, 3)
eventually(lambda: b"no quorum" in attempt(1, "status").stdout)
refuses(1, "/t: no quorum", 1, "rm", "-r", "/t")
ctl("resume", 2, 3)
ctl("wait", 1, 2, 3)
same(len(entries("/t/big")), len(MANY))
remove("/t")
remove("/keep")
