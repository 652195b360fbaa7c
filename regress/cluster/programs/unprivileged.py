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

# cluster_up 2
"""Programs in a rootless container, and a dfsd that has only the capabilities of a container."""

import errno
import itertools
import os
import re
import signal
import struct
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

from lockers import TOP, ctl, dfsctl, pids_of
from nodes import CLUSTER, A, B, check, eventually, fails, libc, mkfile, report, same

NOBODY = 65534
# The user namespace maps root to nobody, and its other IDs to these.
FIRST_ID, ID_COUNT = 200000, 1000
SERVICE = FIRST_ID + 998
ACL = bytes.fromhex("02000000" "01000700ffffffff" "04000000ffffffff" "20000000ffffffff")
CALLS = {
    "chmod": lambda target: os.chmod(target, 0o700),
    "chown": lambda target: os.chown(target, 7, 7),
    "utime": lambda target: os.utime(target, (1, 1)),
    "setacl": lambda target: os.setxattr(target, "system.posix_acl_access", ACL),
    "removeacl": lambda target: os.removexattr(target, "system.posix_acl_access"),
}
CAP_CHOWN, CAP_FOWNER = 1 << 0, 1 << 3
CAPABILITY_VERSION_3 = 0x20080522
CLONE_NEWUSER = 0x10000000


def in_container(work, capabilities=CAP_CHOWN | CAP_FOWNER):
    """Runs `work` as root of a user namespace of the user nobody, with subordinate IDs."""
    def enter():
        os.setgroups([])
        os.setgid(NOBODY)
        os.setuid(NOBODY)
        same(libc.unshare(CLONE_NEWUSER), 0)
        os.kill(os.getpid(), signal.SIGSTOP)
        header = struct.pack("Ii", CAPABILITY_VERSION_3, 0)
        same(libc.capset(header, struct.pack("6I", capabilities, capabilities, 0, 0, 0, 0)), 0)
        work()

    child = os.fork()
    if child == 0:
        try:
            enter()
            os._exit(0)
        except (AssertionError, OSError):
            report()
        finally:
            os._exit(1)
    check(os.WIFSTOPPED(os.waitpid(child, os.WUNTRACED)[1]), "no user namespace")
    for name in "uid_map", "gid_map":
        Path(f"/proc/{child}/{name}").write_text(f"0 {NOBODY} 1\n1 {FIRST_ID} {ID_COUNT}\n")
    os.kill(child, signal.SIGCONT)
    same(os.waitpid(child, 0)[1], 0)


def give_away(name, make, uid, gid):
    """Node 1 keeps a file of the container's root open, whose owner node 2 then changes."""
    make(f"{A}/{name}")
    os.chown(f"{A}/{name}", NOBODY, NOBODY)
    fd = os.open(f"{A}/{name}", os.O_RDONLY)
    os.chown(f"{B}/{name}", uid, gid)
    return fd


def capabilities_after_a_remote_chown():
    for name, call in CALLS.items():
        for kind, make in ("file", mkfile), ("directory", os.mkdir):
            fd = give_away(f"{name}-{kind}", make, SERVICE, SERVICE)
            eventually(lambda fd=fd: os.fstat(fd).st_uid == SERVICE)
            in_container(partial(call, f"{A}/{name}-{kind}"))
            in_container(partial(call, fd))
            os.close(fd)


def no_more_than_the_capabilities_allow():
    """Each call comes at once, so that the kernel may still check against the old owner."""
    for name, call in CALLS.items():
        needed = CAP_CHOWN if name == "chown" else CAP_FOWNER
        for kind, uid, capabilities in (
                ("unmapped", FIRST_ID + ID_COUNT, CAP_CHOWN | CAP_FOWNER),
                ("incapable", SERVICE, (CAP_CHOWN | CAP_FOWNER) & ~needed)):
            fd = give_away(f"{name}-{kind}", mkfile, uid, SERVICE)
            in_container(partial(fails, errno.EPERM, call, fd), capabilities)
            os.close(fd)


def lookups(work):
    """The number of LOOKUP requests on node 1 during `work`."""
    def count():
        text = subprocess.check_output(dfsctl(1, "show", "metrics"), text=True)
        return sum(map(int, re.findall(r'(?m)^dfsd_request_seconds_count\S*"lookup"\S* (\d+)', text)))
    before = count()
    work()
    return count() - before


def is_cached(name):
    def stat_often():
        for _ in range(20):
            os.stat(f"{A}/{name}")
    return lookups(stat_often) < 20


def make_path(top, mode):
    os.makedirs(f"{A}/{top}/inner")
    os.chmod(f"{A}/{top}", mode)
    os.chown(f"{A}/{top}", NOBODY, NOBODY)
    mkfile(f"{B}/{top}/inner/file")
    return f"{top}/inner/file"


def restart_without_capability():
    ctl("stop", 1)
    prefix = ["setpriv", "--bounding-set", "-dac_read_search"]
    subprocess.run([*prefix, "sh", f"{TOP}/regress/cluster/ctl", "-d", CLUSTER, "start", "1"],
                   stdout=subprocess.DEVNULL, check=True)
    ctl("wait", 1, 2)


def private_maildir():
    """Node 1 delivers while node 2 removes, so that a rename often waits at a gate with its lock."""
    for name in "maildir", "maildir/tmp", "maildir/new":
        os.mkdir(f"{A}/{name}", 0o700)
    delivered = threading.Event()

    def deliver(sender):
        for number in range(100):
            name = f"{sender}.{number}"
            mkfile(f"{A}/maildir/tmp/{name}")
            os.rename(f"{A}/maildir/tmp/{name}", f"{A}/maildir/new/{name}")

    def expunge():
        while not delivered.is_set():
            for name in os.listdir(f"{B}/maildir/new"):
                os.unlink(f"{B}/maildir/new/{name}")

    with ThreadPoolExecutor(4) as pool:
        expunging = pool.submit(expunge)
        try:
            list(pool.map(deliver, range(3)))
        finally:
            delivered.set()
        expunging.result()
    check("cannot expire a name" not in Path(CLUSTER, "n1/log").read_text(), "a call has stalled")


def without_a_lookup_process():
    """A stopped parent does not replace the process."""
    parent = int(re.search(rb"parent (\d+)", pids_of(1))[1])
    children = Path(f"/proc/{parent}/task/{parent}/children").read_text().split()
    [lookup] = [int(pid) for pid in children if Path(f"/proc/{pid}/comm").read_text() == "lookup\n"]
    names = (make_path(f"orphaned{number}", 0o755) for number in itertools.count())
    os.kill(parent, signal.SIGSTOP)
    try:
        os.kill(lookup, signal.SIGKILL)
        eventually(lambda: not is_cached(next(names)))
    finally:
        os.kill(parent, signal.SIGCONT)
    eventually(lambda: is_cached(next(names)))


os.chmod(A, 0o755)
capabilities_after_a_remote_chown()
no_more_than_the_capabilities_allow()

public = make_path("public", 0o755)
private = make_path("private", 0o700)
eventually(lambda: is_cached(private))
without_a_lookup_process()

restart_without_capability()
private_maildir()
eventually(lambda: is_cached(public))
check(not is_cached(private), "cached beyond the reach of the lookup process")

# The process cannot reach the mount point either.
os.chmod(f"{CLUSTER}/n1", 0o700)
restart_without_capability()
check(not is_cached(public), "cached beyond the reach of the lookup process")
