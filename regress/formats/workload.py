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
"""workload.py step argument ...: one step of filling a fixture; see the script make.

The data repeats, so that it compresses, but differs in each file and block.
"""

import contextlib
import ctypes
import fcntl
import os
import signal
import socket
import stat
import struct
import sys
import threading
import time

MIB = 1 << 20
KEEP_SIZE, PUNCH_HOLE, ZERO_RANGE = 1, 2, 16


def pattern(name, size):
    blocks = range(size // 4096 + 1)
    return b"".join(f"{name} {n}".encode().ljust(4096, b".") for n in blocks)[:size]


def write(path, size, offset=0, flags=0):
    fd = os.open(path, os.O_WRONLY | os.O_CREAT | flags, 0o644)
    os.pwrite(fd, pattern(f"{path!r} {offset}", size), offset)
    os.fsync(fd)
    os.close(fd)


def libc(name, *args):
    if getattr(ctypes.CDLL(None, use_errno=True), name)(*args) != 0:
        raise OSError(ctypes.get_errno(), name)


def fallocate(path, mode, offset, size):
    with open(path, "ab") as f:
        libc("fallocate", f.fileno(), mode, ctypes.c_long(offset), ctypes.c_long(size))


def rename(old, new, flags):
    cwd = -100
    libc("renameat2", cwd, old.encode(), cwd, new.encode(), flags)


def acl(user):
    entries = (1, 7, -1), (2, 5, user), (4, 5, -1), (16, 5, -1), (32, 0, -1)
    return struct.pack("<I", 2) + b"".join(struct.pack("<HHi", *e) for e in entries)


def make_files():
    for size in 0, 1, 1536, 1537, 4096, 70001:
        write(f"size{size}", size)
    write("sparse", 5000, offset=3 * MIB + 1)
    write("sparse", 10, offset=5 << 30)
    for name in "shrunk", "grown", "overwritten", "appended", "punched", "zeroed":
        write(name, 20000)
    os.truncate("shrunk", 100)
    os.truncate("grown", 50000)
    write("overwritten", 5000, offset=4000)
    write("appended", 3000, flags=os.O_APPEND)
    fallocate("punched", PUNCH_HOLE | KEEP_SIZE, 4000, 9000)
    fallocate("zeroed", ZERO_RANGE, 4000, 9000)
    fallocate("reserved", 0, 0, 30000)
    fallocate("reserved beyond its end", KEEP_SIZE, 0, 30000)
    write("large", 2 * MIB + 123, flags=os.O_APPEND)
    write("large, overwritten", 2 * MIB)
    write("large, overwritten", 9000, offset=MIB + 1)
    # Truncating so many extents under a snapshot takes a separate entry for the copies.
    for extent in range(10):
        write("extents", 2000, offset=extent * MIB)


def make_names():
    os.makedirs("deep/er/still")
    os.mkdir("removed")
    os.rmdir("removed")
    os.mkfifo("fifo")
    os.mknod("character", stat.S_IFCHR | 0o600, os.makedev(1, 3))
    os.mknod("block", stat.S_IFBLK | 0o600, os.makedev(7, 200))
    with socket.socket(socket.AF_UNIX) as s:
        s.bind("socket")
    os.symlink("size1", "symlink")
    os.symlink("x" * 1000, "long symlink")
    os.link("size4096", "deep/link")
    for name in b"\xff\n\x01", "n" * 255, "a", "b", "c", "d", "unlinked":
        write(name, 2000)
    os.unlink("unlinked")
    os.rename("a", "b")
    rename("b", "deep/b", 1)
    rename("c", "d", 2)
    os.rename("deep/er/still", "moved")
    rename("d", "whited out", 4)
    fd = os.open(".", os.O_TMPFILE | os.O_WRONLY, 0o600)
    os.write(fd, pattern("tmpfile", 2000))
    # With a descriptor, Python calls linkat(2), which follows the link.
    os.link(f"/proc/self/fd/{fd}", "tmpfile", src_dir_fd=fd)
    os.close(fd)


def set_attributes():
    for name in "setuid", "owned", "dated", "xattrs", "acl", "capability", "read":
        write(name, 10)
    os.chmod("setuid", 0o6755)
    os.chown("owned", 1234, 5678)
    os.utime("dated", ns=(-86400 * 10**9, 4_000_000_000 * 10**9 + 1))
    for name, size in ("user.a", 0), ("user.b", 9000), ("trusted.c", 5), ("user.d", 1):
        os.setxattr("xattrs", name, pattern(name, size))
    os.removexattr("xattrs", "user.d")
    os.setxattr("acl", "system.posix_acl_access", acl(1234))
    capability = struct.pack("<5I", 0x02000001, 1 << 13, 0, 0, 0)
    os.setxattr("capability", "security.capability", capability)
    os.mkdir("inherits")
    os.chmod("inherits", 0o3775)
    os.setxattr("inherits", "system.posix_acl_default", acl(5678))
    write("inherits/file", 10)
    with open("read", "rb") as f:
        f.read()


def lock():
    """Takes a lock, cancels a wait for it, and unlocks."""
    with open("size1", "rb+") as holder, open("size1", "rb+") as waiter:
        fcntl.flock(holder, fcntl.LOCK_EX)
        signal.signal(signal.SIGALRM, signal.default_int_handler)
        signal.alarm(1)
        with contextlib.suppress(KeyboardInterrupt):
            fcntl.flock(waiter, fcntl.LOCK_EX)
        fcntl.flock(holder, fcntl.LOCK_UN)


def populate(directory):
    """Every kind of file, attribute and operation."""
    os.mkdir(directory)
    os.chdir(directory)
    make_files()
    make_names()
    set_attributes()
    lock()


def modify(directory):
    """Changes what populate has made, so that the replay meets a checkpoint's files."""
    os.chdir(directory)
    write("size70001", 100, offset=66000)
    write("size1536", 1, flags=os.O_APPEND)
    write("large", MIB + 1, flags=os.O_APPEND)
    os.truncate("appended", 4097)
    os.unlink("size4096")
    os.unlink("zeroed")
    os.rename("deep", "renamed")
    os.setxattr("xattrs", "user.b", b"short")
    os.truncate("extents", 1000)
    # Writes that queue up behind a commit are proposed as a group.
    with open("size0", "rb+", buffering=0) as f:
        fcntl.flock(f, fcntl.LOCK_EX)
        for n in range(40):
            os.pwrite(f.fileno(), b"%d" % n, 100 * n)
        fcntl.flock(f, fcntl.LOCK_UN)


def churn(path):
    """Writes more than a segment of log, so that the beginning of the log is purged."""
    fd = os.open(path, os.O_WRONLY | os.O_CREAT)
    for _ in range(70):
        os.pwrite(fd, bytes(MIB), 0)
        os.fsync(fd)
    os.close(fd)
    os.unlink(path)


def hold(directory):
    """Keeps a lock and an unlinked file until it is killed."""
    os.chdir(directory)
    write("orphan", 5000)
    with open("orphan", "rb"), open("locked", "wb") as locked:
        os.unlink("orphan")
        fcntl.flock(locked, fcntl.LOCK_EX)
        print("ready", flush=True)
        signal.pause()


def create_many(directory, pause):
    for n in range(25):
        with open(f"{directory}/{n}", "wb") as f:
            f.write(b"%d" % n)
        time.sleep(pause)
    write(f"{directory}/synced", 1)


def contend(*directories):
    """Writers on several nodes, each in its own directory, get partial delegations."""
    for directory in directories:
        os.mkdir(directory)
    threads = [threading.Thread(target=create_many, args=(d, 0.02)) for d in directories]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()


def kill(pids):
    for pid in pids.split():
        with contextlib.suppress(ProcessLookupError):
            os.kill(int(pid), signal.SIGKILL)


def fill_and_kill(directory, victims):
    """Kills these processes while this node has the delegation of a new directory."""
    os.mkdir(directory)
    create_many(directory, 0)
    kill(victims)


def crash(mount, followers, victims):
    """Kills all nodes while this one has a delegation, and uncommitted entries."""
    fill_and_kill(f"{mount}/last", followers)
    if followers:
        args = (f"{mount}/uncommitted/file", 5000)
        threading.Thread(target=write, args=args, daemon=True).start()
        # Long enough for the leader's own log; the script make checks the result.
        time.sleep(0.2)
    kill(victims)


threading.excepthook = lambda args: print(args.exc_value, file=sys.stderr)
steps = populate, modify, churn, hold, contend, fill_and_kill, crash
{step.__name__: step for step in steps}[sys.argv[1]](*sys.argv[2:])
