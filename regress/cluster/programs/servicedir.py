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
"""servicedir.py: a service whose directory is locked by a hook or a dead node, replaced, over its
quota, or on a full disk."""

# setup: [ "$(uname -s)" = Linux ] || skip "needs Linux"
# cluster_up 3 -g "lock lease 5" -g "reserve 64M" -o "ahead no"
# setup: tiny_disks_up 192 192 192

import errno
import os
import signal
import subprocess

from advice import remedy
from files import command, does
from lockers import Locker, die, end_all, holders
from nodes import CLUSTER, LIMIT, A, B, C, eventually, fails, get, put, same, there
from restarts import ctl, pids
from services import block, configure, shown, shows, told, volume

MIB = 1 << 20


def own_block(node):
    return block(node, f"priority {9 - node}")


def runs_on_1():
    return shows(1, state="running", node=1, standbys=[2])


def hook(node, lock):
    """Gives the node a hook with this lock.  Returns the file that it creates."""
    ran = f"{CLUSTER}/ran.{os.urandom(4).hex()}"
    lines = ['on change "/watched"', f'lock "{lock}"', f'run "touch {ran}"', "user root"]
    configure(node, "hook once {\n" + "\n".join(lines) + "\n}\n")
    return ran


def hook_lock():
    """A hook gets no lock in the directory, where it would keep the service from moving."""
    for lock in "/db", "/db/file":
        ran = hook(3, lock)
        remedy(3, "hook", "give the hook a lock file outside that directory", of=3)
        same((holders(3), there(ran)), ([], False))
        does(1, "service", "move", "db", "2")
        shows(1, standbys=[1])
        does(1, "service", "move", "db", "1")
        runs_on_1()
    ran = hook(3, "/watched")
    eventually(lambda: there(ran))
    configure(3, "")


def lapsed_lock():
    """The locks of a dead node give way to the service."""
    does(1, "service", "stop", "db")
    put(f"{A}/db/second", b"")
    for name in "file", "second":
        Locker(f"{C}/db/{name}").must("lock", "ex")
    die(3)
    ctl("wait", 1, 2)
    subprocess.run(command(1, "service", "start", "db"), check=True, timeout=LIMIT)
    runs_on_1()
    same(holders(1), [])
    end_all()
    ctl("start", 3)
    ctl("wait", 3)


def released_lock():
    """The service is a rival of a lock that has ended, whose node has yet to learn of that."""
    does(1, "service", "stop", "db")
    # The lock of a hook ends with the lease.  The drain that confirms it waits for fused.
    ran = hook(3, "/db/file")
    eventually(lambda: there(ran))
    (fused,) = pids(3, "fused")
    os.kill(fused, signal.SIGSTOP)
    try:
        (raftd,) = pids(3, "raftd")
        os.kill(raftd, signal.SIGSTOP)
        try:
            ctl("wait", 1, 2)
            eventually(lambda: not holders(1))
            does(1, "service", "start", "db")
        finally:
            os.kill(raftd, signal.SIGCONT)
        remedy(3, "fenced", "wait; if it persists, correct the other problems of that node", of=3)
    finally:
        os.kill(fused, signal.SIGCONT)
    configure(3, "")


def replaced_directory():
    """The volume does not follow the path.  The service starts again, and reserves the new directory."""
    old = runs_on_1()
    os.mkdir(f"{B}/new")
    put(f"{B}/new/file", b"new")
    for name in os.listdir(f"{B}/db"):
        os.unlink(f"{B}/db/{name}")
    with told("stop.hangs", 1):
        os.rename(f"{B}/new", f"{B}/db")
        shows(1, state="stopping")
        fails(errno.ENOENT, put, f"{volume(1)}/stray", b"")
    eventually(lambda: (shown(1).get("fence") or 0) > old["fence"])
    node = shows(1, state="running", failures=old["failures"])["node"]
    same((os.listdir(volume(node)), get(f"{volume(node)}/file")), (["file"], b"new"))
    Locker(f"{C}/db/file").must("lock", "ex", want="ENOLCK")
    end_all()
    shows(1, standbys=[3 - node])
    does(1, "service", "move", "db", "1")


def fill(path):
    """Grows the file in small steps to more than a disk holds."""
    with open(path, "ab") as file:
        for _ in range(1024):
            os.posix_fallocate(file.fileno(), os.fstat(file.fileno()).st_size, MIB // 4)


def obeys_commands(error):
    """The service is moved, stopped, claimed and drained while its writes fail with this error."""
    for words, node, standbys in (
        ("service move db 2", 2, [1]),
        ("service stop db", None, [1, 2]),
        ("service start db", 1, [2]),
        ("drain 1", 2, []),
        ("undrain 1", 2, [1]),
        ("service move db 1", 1, [2]),
    ):
        does(3, *words.split())
        shows(3, state="running" if node else "stopped", node=node, standbys=standbys)
        if node:
            fails(error, fill, f"{volume(node)}/more")


def over_quota():
    put(f"{volume(1)}/large", bytes(2 * MIB))
    does(1, "quota", "-b", "1M", "-i", "1", "/db")
    obeys_commands(errno.EDQUOT)
    does(1, "quota", "-b", "1G", "-i", "1000", "/db")


def full_disk():
    fails(errno.ENOSPC, fill, f"{A}/filler")
    obeys_commands(errno.ENOSPC)


os.mkdir(f"{A}/db")
put(f"{A}/db/file", b"")
put(f"{A}/watched", b"")
for number in 1, 2:
    configure(number, own_block(number))
for case in hook_lock, lapsed_lock, released_lock, replaced_directory, over_quota, full_disk:
    runs_on_1()
    case()
