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

"""paths.py: every pair of a call by path and a change on another node, one after
the other and at the same time, gives a result of the local file system.
RTT puts that many milliseconds between the nodes, and URING=yes calls through io_uring.

Each case runs a call on d/x and a change of
that path in a tree of its own.  Its result is the outcome of both and the tree afterwards."""

# setup: [ "$(uname -s)" = Linux ] || skip "OpenBSD does not retry after ESTALE"
# cluster_up 3
# setup: [ -z "${RTT-}" ] || { ctl far "$RTT" 1 2 3 && ctl wait 1 2 3; } || fail "ctl far"
# setup: FUSED=$(ctl pids 1 | awk '$1 == "fused" { print $2 }')
# setup: export FUSED
# time limit: 600

import errno
import os
import signal
import stat
import subprocess
import sys
import threading

import uring
from nodes import (
    CLUSTER,
    RENAME_EXCHANGE,
    A,
    B,
    check,
    eventually,
    processes,
    renameat2,
    same,
)

WORKERS = 6
FUSED = int(os.environ["FUSED"])
FUTEX = {"x86_64": "202"}.get(os.uname().machine, "98")
SOCKET = f"{CLUSTER}/n1/dfsd.sock"
USES_URING = os.environ.get("URING") == "yes"
NAMES = ("d/x", "d/y", "e/x")


def identity(st):
    """The inodes of a tree differ in the group that they were given."""
    return stat.S_IFMT(st.st_mode), st.st_gid


def opener(flags):
    def call(path):
        fd = (uring.open_path if USES_URING else os.open)(path, flags)
        try:
            return identity(os.fstat(fd))
        finally:
            os.close(fd)
    return call


def chdir(path):
    os.chdir(path)
    try:
        return identity(os.stat("."))
    finally:
        os.chdir("/")


CALLS = {
    "stat": lambda p: identity(os.lstat(p)),
    "readlink": os.readlink,
    "getxattr": lambda p: os.getxattr(p, "user.id"),
    "listxattr": os.listxattr,
    "chdir": chdir,
    "opendir": opener(os.O_RDONLY | os.O_DIRECTORY),
    "open": opener(os.O_RDONLY),
    "open trunc": opener(os.O_WRONLY | os.O_TRUNC),
    "creat append": opener(os.O_WRONLY | os.O_CREAT | os.O_APPEND),
    "creat trunc": opener(os.O_RDWR | os.O_CREAT | os.O_TRUNC),
    "creat excl": opener(os.O_WRONLY | os.O_CREAT | os.O_EXCL),
    "chmod": lambda p: os.chmod(p, 0o711),
    "chown": lambda p: os.lchown(p, 77, -1),
    "utimes": lambda p: os.utime(p, (5, 5)),
    "truncate": lambda p: os.truncate(p, 1),
    "setxattr": lambda p: os.setxattr(p, "user.new", b"1"),
    "removexattr": lambda p: os.removexattr(p, "user.id"),
    "link": lambda p: os.link(p, p + "2"),
    "rename": lambda p: os.rename(p, p + "2"),
    "unlink": os.unlink,
    "rmdir": os.rmdir,
    "mkdir": os.mkdir,
    "symlink": lambda p: os.symlink("new", p),
    "mknod": os.mkfifo,
    "mkdir below": lambda p: os.mkdir(p + "/x"),
} | (uring.CALLS if USES_URING else {})
# The types of d/x that each call is tried on; "open" is a file that a local program has open.
KINDS = dict.fromkeys(CALLS, ("file",)) | {
    "readlink": ("symlink",), "chdir": ("dir",), "opendir": ("dir",), "rmdir": ("dir",),
    "chmod": ("file", "open dir", "fifo"), "chown": ("open", "dir", "symlink"),
    "utimes": ("dir",), "truncate": ("open",), "setxattr": ("open", "dir"), "mkdir": ("dir",),
    "mkdir below": ("dir",),
}
# Each change is a list of atomic steps: a function and two paths, or one.
CHANGES = {
    "remove": [(None, "d/x")],
    "replace": [(os.rename, "d/y", "d/x")],
    "rename away": [(os.rename, "d/x", "d/old")],
    "rotate": [(os.rename, "d/x", "d/old"), (os.rename, "d/y", "d/x")],
    "exchange": [(lambda a, b: renameat2(a, b, RENAME_EXCHANGE), "d/x", "d/y")],
    "rename parent": [(os.rename, "d", "old")],
    "rotate parent": [(os.rename, "d", "old"), (os.rename, "e", "d")],
    "exchange parent": [(lambda a, b: renameat2(a, b, RENAME_EXCHANGE), "d", "e")],
}


def build(top, kind, call):
    for name in ("d", "e"):
        os.makedirs(f"{top}/{name}")
    for number, name in enumerate(NAMES, 1):
        path = f"{top}/{name}"
        if "dir" in kind:
            os.mkdir(path)
        elif kind == "symlink":
            os.symlink(str(number), path)
        elif kind == "fifo":
            os.mkfifo(path)
        else:
            os.mknod(path, stat.S_IFREG | 0o644)
            if "trunc" in call:
                os.truncate(path, 9)
        os.lchown(path, -1, number)
        if "xattr" in call:
            os.setxattr(path, "user.id", b"%d" % number)


def outcome(call, *args):
    try:
        return call(*args)
    except OSError as e:
        return errno.errorcode[e.errno]


def apply(top, kind, steps):
    remove = os.rmdir if "dir" in kind else os.unlink
    return [outcome(call or remove, *(f"{top}/{p}" for p in paths)) for call, *paths in steps]


def tree(top):
    found = []
    for parent in sorted(os.listdir(top)):
        for name in sorted(os.listdir(f"{top}/{parent}")):
            path = f"{top}/{parent}/{name}"
            st = os.lstat(path)
            size = st.st_size if stat.S_ISREG(st.st_mode) else 0
            size = os.listdir(path) if stat.S_ISDIR(st.st_mode) else size
            names = sorted(n for n in os.listxattr(path, follow_symlinks=False) if "user." in n)
            found.append((parent, name, st.st_mode, st.st_uid, st.st_gid, size, st.st_mtime == 5, names))
    return found


def local_results(top, call, kind, steps):
    """The results of the local file system, for the call before each step and after the last."""
    results = []
    for position in range(len(steps) + 1):
        at = f"{top}.{position}"
        build(at, kind, call)
        before = apply(at, kind, steps[:position])
        result = outcome(CALLS[call], f"{at}/d/x")
        results.append((result, before + apply(at, kind, steps[position:]), tree(at)))
    return results


def run_case(number, call, kind, change, at_once):
    here, remote, steps = f"{A}/{number}", f"{B}/{number}", CHANGES[change]
    allowed = local_results(f"{CLUSTER}/local/{number}", call, kind, steps)
    build(here, kind, call)
    held = os.open(f"{here}/d/x", os.O_RDONLY) if "open" in kind else None
    os.lstat(f"{remote}/d/x")
    done = []
    changer = threading.Thread(target=lambda: done.extend(apply(remote, kind, steps)))
    changer.start()
    if not at_once:
        changer.join()
        allowed = allowed[-1:]
    result = outcome(CALLS[call], f"{here}/d/x")
    changer.join()
    if held is not None:
        check(outcome(os.fchown, held, -1, -1) is None, "a call by descriptor fails")
        os.close(held)
    # These have two paths, and a local file system does not resolve them at one moment either.
    if at_once and call in ("link", "rename"):
        check(result in (None, "ENOENT"), result)
        return
    trees = [want for got, changes, want in allowed if (got, changes) == (result, done)]
    check(trees, result, done, [one[:2] for one in allowed])
    eventually(lambda: tree(here) in trees, result)


def work(first):
    cases = [(call, kind, change, at_once) for call in CALLS for kind in KINDS[call]
             for change in CHANGES for at_once in (False, True)]
    is_right = True
    for number, case in list(enumerate(cases))[first::WORKERS]:
        try:
            run_case(number, *case)
        except (AssertionError, OSError) as e:
            print(case, e, file=sys.stderr)
            is_right = False
    return is_right


class LateCase(threading.Thread):
    """A call that begins after the change has returned, and before its invalidation."""

    def __init__(self, number, call, kind, change, is_cached):
        super().__init__(daemon=True)
        self.what, self.call, self.result = (call, kind, change, is_cached), CALLS[call], None
        self.here, remote = f"{A}/late{number}", f"{B}/late{number}"
        self.want = local_results(f"{CLUSTER}/local/late{number}", call, kind, CHANGES[change])[-1]
        self.change = lambda: apply(remote, kind, CHANGES[change])
        build(self.here if is_cached else remote, kind, call)
        os.stat(f"{self.here}/d")

    def run(self):
        self.result = outcome(self.call, f"{self.here}/d/x")

    def has_begun(self):
        if not self.is_alive():
            return True
        with open(f"/proc/self/task/{self.native_id}/syscall") as call:
            return call.read().split()[0] not in ("running", FUTEX)

    def verify(self):
        self.join()
        same(self.result, self.want[0], self.what)
        eventually(lambda: tree(self.here) == self.want[2], self.what)


def late_calls():
    """Node 1's fused is stopped from before the changes until the calls have begun."""
    for call in ("open", "creat excl", "chmod", "unlink", "mkdir", "mknod", "mkdir below"):
        cases = [LateCase(f"{call}.{change}.{is_cached}", call, KINDS[call][0], change, is_cached)
                 for change in CHANGES for is_cached in (False, True)]
        os.kill(FUSED, signal.SIGSTOP)
        try:
            for case in cases:
                same(case.change(), case.want[1], case.what)
            # This has a read barrier, so that node 1's raftd has applied the changes.
            subprocess.check_output([f"{os.environ['BIN']}/dfsctl", "-s", SOCKET, "ls", "/"])
            for case in cases:
                case.start()
                eventually(case.has_begun, case.what)
        finally:
            os.kill(FUSED, signal.SIGCONT)
        for case in cases:
            case.verify()


def calls_in_a_moved_directory():
    """Its successor has no effect on calls by its new name, or relative to a descriptor."""
    for number in range(10):
        top = f"moved{number}"
        for name in ("d/old", "e/one", "e/two"):
            os.makedirs(f"{A}/{top}/{name}")
        fd = os.open(f"{A}/{top}/d", os.O_RDONLY)
        same(apply(f"{B}/{top}", "dir", CHANGES["rotate parent"]), [None, None])
        os.mkdir("one", dir_fd=fd)
        os.mkdir(f"{A}/{top}/old/two")
        same(outcome(os.mkdir, f"{A}/{top}/old/old"), "EEXIST")
        same(sorted(os.listdir(fd)), ["old", "one", "two"])
        os.close(fd)


calls_in_a_moved_directory()
late_calls()
processes(WORKERS, work)
