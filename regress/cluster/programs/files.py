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

"""files.py: dfsctl get, put, ls, rm and txn, beside the mounts.  Bad input and a client that
dies or stalls change nothing and leave nothing behind."""

# cluster_up 3
# time limit: 300

import os
import pty
import re
import select
import stat
import subprocess
import sys

from advice import advice
from files import does, listing, local, refuses, stored_as, used, version
from lockers import BIN, ctl, dfsctl, pids_of
from nodes import CLUSTER, A, B, C, check, eventually, get, mkfile, put, same

os.umask(0o022)
MIB = 1 << 20

def txn(*lines):
    return "".join(f"{line}\n" for line in (*lines, "commit")).encode()

def mode_and_owner(path):
    st = os.stat(path)
    return stat.S_IMODE(st.st_mode), st.st_uid, st.st_gid

def is_clean(node):
    """No inode is left without a name."""
    return used(node)[1] == 1 + len({entry["version"] for entry in listing(node)})

# Sizes around the inline limit and the size of a request.  The mount of the same node shows
# a put as soon as it returns, even if it has cached the old file.
for size in (0, 1, 1536, 1537, MIB - 1, MIB, MIB + 1, 5 * MIB + 7):
    data = os.urandom(size)
    does(1, "put", "/f", data=data)
    same(os.stat(f"{A}/f").st_size, size)
    check(does(2, "get", "/f") == data == get(f"{C}/f"), size)
put(f"{B}/f", b"by mount", os.O_TRUNC)
same(does(3, "get", f"{C}/f"), b"by mount")

# Modes, owners and ACLs.
same(mode_and_owner(f"{A}/f"), (0o644, 0, 0))
does(1, "put", "-m", "4710", "-o", "12:34", "/f", local("one", b"1"))
does(1, "put", "/f", data=b"2")
same(mode_and_owner(f"{A}/f"), (0o4710, 12, 34))
does(1, "put", "-o", "root", "/f", data=b"3")
same(mode_and_owner(f"{A}/f"), (0o710, 0, 34))
if sys.platform == "linux":
    def acl(path):
        return subprocess.check_output(["getfacl", "-cnp", path])
    os.mkdir(f"{A}/acl")
    os.chown(f"{A}/acl", 0, 77)
    os.chmod(f"{A}/acl", 0o2755)
    subprocess.run(["setfacl", "-d", "-m", "u:55:rw", f"{A}/acl"], check=True)
    put(f"{A}/acl/model", b"", mode=0o666)
    does(1, "put", "/acl/new")
    same((acl(f"{A}/acl/new"), os.stat(f"{A}/acl/new").st_gid), (acl(f"{A}/acl/model"), 77))
    subprocess.run(["setfacl", "-m", "u:66:rwx", f"{A}/f"], check=True)
    before = acl(f"{A}/f")
    does(1, "put", "/f")
    same(acl(f"{A}/f"), before)

# Conditions.
first = does(1, "put", "-vx", "/c", data=b"a").decode().strip()
same(version(2, "/c"), first)
refuses(2, "/c: condition failed: exists", 2, "put", "-x", "/c")
does(3, "put", "-c", first, "/c", data=b"b")
refuses(2, f", not {first}", 1, "put", "-c", first, "/c", data=b"c")
refuses(2, f", not {first}", 1, "rm", "-c", first, "/c")
second = version(1, "/c")
put(f"{B}/c", b"d")
refuses(2, f", not {second}", 1, "put", "-c", second, "/c")
does(1, "rm", "-c", version(1, "/c"), "/c")
refuses(2, "does not exist", 1, "put", "-c", first, "/c")
# These would never end if the whole input were read first.
refuses(2, "exists", 1, "put", "-x", "/f", "/dev/zero")
NO_DIRECTORY = "/none/f: not found: create the directory /none first"
refuses(1, NO_DIRECTORY, 1, "put", "/none/f", "/dev/zero")
refuses(1, NO_DIRECTORY, 1, "put", "/none/f")
refuses(1, NO_DIRECTORY, 1, "txn", data=b"mkdir /none/f\ncommit\n")

# A transaction with each kind of step.
one, big = local("one", b"1"), local("big file", os.urandom(3 * MIB))
does(2, "txn", data=txn("if /ssl absent", "mkdir /ssl mode 750", f"put /ssl/key from {one} mode 600",
                        f'put "/ssl/a b" from "{big}"', "mkdir /next", "mkdir /live"))
does(2, "txn", local("script", txn(f"put /next/index from {one}", "rename /f /ssl/f", "if /f exists")))
does(2, "txn", data=txn("rename /next /live exchange", "rm /ssl/f").replace(b"\n", b"\r\n"))
same(does(3, "ls", "/ssl"), b"a b\nkey\n")
same(does(3, "ls", "-R", "/live"), b"/live/index\n")
check(get(f"{C}/ssl/a b") == get(big))
same(does(1, "ls", "-l", "/ssl/key").decode().split(),
     ["file", "0600", "0", "0", "1", version(1, "/ssl/key"), "/ssl/key"])
os.symlink("key", f"{A}/ssl/link")
mkfile(os.fsencode(A) + b"/ssl/odd\n\xff\\")
same(does(2, "ls", "/ssl").splitlines()[2:], [b"link", rb"odd\x0a\xff\\"])
same([e["target"] for e in listing(2) if e["type"] == "link"], ["key"])

# The largest transaction is one log entry: a reader on another node sees all of it or nothing.
does(1, "txn", data=txn("mkdir /many"))
many = subprocess.Popen(dfsctl(1, "txn", local("script", txn(
    *(f"put /many/{n} from {one}" for n in range(1024))))))
while many.poll() is None:
    check(does(2, "ls", "/many").count(b"\n") in (0, 1024))
same((many.returncode, len(does(3, "ls", "/many").split())), (0, 1024))

# Bad input.
does(1, "quota", "-b", "8M", "-i", "3", "/next")
eventually(lambda: is_clean(1))
before = listing(1), used(1)
good = f"put /ssl/key from {one}"
for status, message, script in [
    (1, "last line must be commit", f"{good}\n".encode()),
    (1, "last line must be commit", b""),
    (1, "line 2: missing closing quote", f'{good}\nput "/ssl'.encode()),
    (1, "line 3: statement after commit", txn(good) + b"rm /ssl/key\n"),
    (1, "line 1: carriage return", txn(f"{good}\rrm /live")),
    (1, "line 1: not valid UTF-8", b"rm /\xff\ncommit\n"),
    (1, "longer than 1 MiB", b"#" * MIB + b"\n" + txn(good)),
    (1, "more than 1024 statements", txn(*(f"rm /many/{n}" for n in range(1024)), good)),
    (1, "longer than 65536 bytes in all", txn(*(f"mkdir /{n:099}" for n in range(700)))),
    (1, "line 2: /ssl/key: changed twice, first in line 1", txn(good, f"rm {A}/ssl//key")),
    (1, "changed twice", txn(good, "rename /live/index /ssl/key")),
    (1, "through a symbolic link", txn(good, "if /ssl/link/f absent")),
    (1, "must not end with /", txn(good, "rename /live/index /new/")),
    (1, "tested twice", txn("if /f absent", "if /f exists")),
    (1, "must not contain . or ..", txn(good, "rm /ssl/../live/index")),
    (1, "line 2: expected: put path from file", txn(good, "put /x")),
    (1, "expected if, put", txn(good, "\x1b[2J")),
    (1, "No such file", txn(good, f"put /x from {CLUSTER}/none")),
    (1, "line 3: /live: directory not empty", txn(good, "mkdir /x", "rm /live")),
    (1, "to /next/x: crosses a quota boundary", txn(good, "rename /live/index /next/x")),
    (1, "/next/2: quota exceeded", txn(good, *(f"put /next/{n} from {one}" for n in range(3)))),
    (2, "line 2: /live: condition failed: exists", txn(good, "if /live absent")),
]:
    refuses(status, message, 1, "txn", data=script)
    eventually(lambda: used(1) == before[1], message)
for words in (["put"], ["get"], ["rm"], ["ls"]):
    for message, path in [("must begin with /", "3"), ("must not contain . or ..", "/ssl/../f"),
                          ("/a\\x0ab/f: not found", "/a\nb/f"), ("/\\xff/f: not found", b"/\xff/f"),
                          ("longer than 255", "/" + "n" * 256), ("longer than 4096", "/n" * 3000),
                          ("not found", "/none/f"), ("not a directory", "/ssl/key/f"),
                          ("not a directory", "/ssl/link/f")]:
        refuses(1, message, 1, *words, path)
for message, *words in [
    ("is a directory", "get", "/"), ("is a directory", "put", "/ssl"), ("symbolic link", "get", "/ssl/link"),
    ("root directory", "rm", A), ("must not end with /", "put", "/new/"), ("usage: dfsctl get", "get"),
    ("not a version", "rm", "-c", "7", "/f"), ("not an octal mode", "put", "-m", "0999", "/f"),
    ("no such user", "put", "-o", "no such", "/f"), ("only once", "put", "-x", "-c", "1.1", "/f"),
    ("/next/f: quota exceeded", "put", "/next/f", "/dev/zero"),
]:
    refuses(1, message, 1, *words)
eventually(lambda: used(1) == before[1])
# Here the last write fails, after the transaction has been sent.
refuses(1, "/next/f: quota exceeded", 2, "put", "/next/f", data=bytes(8 * MIB + 1))
copy = local("dfsctl", get(f"{BIN}/dfsctl"))
os.chmod(copy, 0o755)
done = subprocess.run([copy, *dfsctl(1, "get", "/ssl/key")[1:]], user=65534, capture_output=True,
                      check=False)
check(done.returncode == 1 and b"need root" in done.stderr, done)

# A put that is killed, or whose node is.
def unfinished_put(node):
    eventually(lambda: used(1) == before[1])
    child = subprocess.Popen(dfsctl(node, "put", "/ssl/key"), stdin=subprocess.PIPE, stderr=subprocess.PIPE)
    child.stdin.write(bytes(3 * MIB))
    eventually(lambda: used(1)[0] > before[1][0] + MIB)
    return child
child = unfinished_put(2)
child.kill()
child.wait()
child = unfinished_put(3)
ctl("kill", 3)
check(b"closed by dfsd" in child.communicate()[1])
same(child.returncode, 1)
ctl("start", 3)
ctl("wait", 3)
eventually(lambda: used(1) == before[1])
same(listing(1), before[0])

# A stalled reader delays no fence, and gets the version that it has opened.
def stalled_get(path):
    child = subprocess.Popen(dfsctl(1, "get", path), stdout=subprocess.PIPE, stderr=subprocess.PIPE, bufsize=0)
    return child, child.stdout.read(1)
data = os.urandom(16 * MIB)
does(1, "put", "/big", data=data)
child, head = stalled_get("/big")
does(1, "put", "/big", data=data[::-1])
does(1, "lock", "/big", "true")
check(b"invalidation timed out" not in get(f"{CLUSTER}/n1/log"))
check(head + child.communicate()[0] == data and child.returncode == 0)
child, _ = stalled_get("/big")
put(f"{A}/big", b"in place")
advice(child.communicate()[1], "written to through a mount during the read: try again")
same(child.returncode, 1)
check(does(1, "get", "/big") == b"in place" + data[::-1][8:])
eventually(lambda: is_clean(1))

# Commands leave no descriptor in raftd.
if sys.platform == "linux":
    raftd = re.search(rb"raftd (\d+)", pids_of(1))[1].decode()
    def sockets():
        links = subprocess.run(["ls", "-l", f"/proc/{raftd}/fd"], capture_output=True,
                               check=False).stdout
        return links.count(b"socket:")
    count = sockets()
    for _ in range(50):
        does(1, "ls")
    eventually(lambda: sockets() <= count + 10, "sockets are left open")

# Progress is shown on a terminal.
master, terminal = pty.openpty()
child = subprocess.Popen(dfsctl(1, "put", "/big"), stdin=subprocess.PIPE, stderr=terminal)
def has_progress():
    child.stdin.write(bytes(MIB))
    return select.select([master], [], [], 0.1)[0]
eventually(has_progress)
child.communicate()
check(re.search(rb"/big: [0-9.]+M, [0-9.]+[KMG]/s", os.read(master, 4096)))

# Corrupt data is repaired, not delivered.
does(1, "put", "/rot", data=data[:2 * MIB])
does(2, "get", "/rot")
with open(*stored_as(2, data[:2 * MIB]), "r+b") as file:
    file.seek(100)
    file.write(bytes([data[100] ^ 1]))
check(does(2, "get", "/rot") == data[:2 * MIB])
does(1, "verify")
