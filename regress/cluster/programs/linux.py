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

"""linux.py: what containers and installers use on Linux: O_TMPFILE, birth times, the ioctls of
lsattr(1), idmapped mounts, whiteouts, overlayfs, RWF_NOAPPEND.  Each where the kernel's FUSE has it."""

# setup: [ "$(uname -s)" = Linux ] || skip "needs Linux"
# cluster_up 2
# time limit: 5 * LIMIT
# afterwards: dfsctl 1 verify >/dev/null || fail "verify"

import ctypes
import errno
import fcntl
import os
import stat
import struct
import subprocess

from nodes import (
    AT_FDCWD,
    CLUSTER,
    KERNEL,
    A,
    B,
    at,
    check,
    eventually,
    fails,
    get,
    libc,
    mkfile,
    nobody,
    processes,
    put,
    renameat2,
    same,
    write,
)

AT_EMPTY_PATH, STATX_BTIME, CLONE_NEWNS = 0x1000, 0x800, 0x20000
FS_IOC_GETFLAGS, FS_IOC_SETFLAGS, FS_IMMUTABLE_FL = 0x80086601, 0x40086602, 0x10
OPEN_TREE, MOUNT_SETATTR, MOUNT_ATTR_IDMAP = 428, 442, 0x100000

def checked(result):
    if result < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return result

def name(fd, path):
    checked(libc.linkat(fd, b"", AT_FDCWD, path.encode(), AT_EMPTY_PATH))

def inodes_used():
    found = os.statvfs(A)
    return found.f_files - found.f_ffree

def tmpfiles():
    os.mkdir(f"{A}/tmp")
    os.chown(f"{A}/tmp", 0, 77)
    os.chmod(f"{A}/tmp", 0o2777)
    used, data = inodes_used(), os.urandom(300000)
    os.umask(0o027)
    fd = os.open(f"{A}/tmp", os.O_TMPFILE | os.O_RDWR, 0o666)
    os.umask(0o022)
    write(fd, data)
    found = os.fstat(fd)
    same((found.st_nlink, found.st_mode, found.st_gid), (0, stat.S_IFREG | 0o640, 77))
    same((os.listdir(f"{B}/tmp"), get(f"/proc/self/fd/{fd}")), ([], data))
    fails(errno.EEXIST, name, fd, f"{A}/tmp")
    name(fd, f"{A}/tmp/named")
    os.close(fd)
    same((get(f"{B}/tmp/named"), os.stat(f"{B}/tmp/named").st_nlink), (data, 1))

    # It gets a name only once, and not at all with O_EXCL.  Without one it is freed.
    fd = os.open(f"{A}/tmp/named", os.O_RDONLY)
    os.unlink(f"{B}/tmp/named")
    fails(errno.ENOENT, name, fd, f"{A}/tmp/again")
    os.close(fd)
    fd = os.open(f"{A}/tmp", os.O_TMPFILE | os.O_EXCL | os.O_WRONLY, 0o600)
    fails(errno.ENOENT, name, fd, f"{A}/tmp/never")
    write(fd, data)
    os.close(fd)
    eventually(lambda: inodes_used() == used)

def positioned_writes():
    """RWF_NOAPPEND, with which musl implements pwrite(3), on a descriptor with O_APPEND."""
    no_append = 0x20
    fd = os.open(f"{A}/log", os.O_WRONLY | os.O_CREAT | os.O_APPEND)
    os.write(fd, b"head body")
    os.pwritev(fd, [b"H"], 0, no_append)
    os.pwritev(fd, [b"!"], 10, no_append)
    os.fsync(fd)
    same(get(f"{B}/log"), b"Head body\0!")
    # The kernel's size is outdated at each of these appends.
    put(f"{B}/log", b" remote", os.O_APPEND)
    os.write(fd, b" local")
    os.pwritev(fd, [b"B"], 5, no_append)
    os.fsync(fd)
    same(get(f"{B}/log"), b"Head Body\0! remote local")
    os.truncate(f"{B}/log", 2)
    os.write(fd, b"1")
    eventually(lambda: os.fstat(fd).st_size == 3, "the truncation")
    put(f"{B}/log", b"2", os.O_APPEND)
    os.write(fd, b"3")
    os.close(fd)
    same(get(f"{B}/log"), b"He123")

def birth(path):
    buf = ctypes.create_string_buffer(256)
    checked(libc.statx(AT_FDCWD, path.encode(), 0, STATX_BTIME, buf))
    check(struct.unpack_from("I", buf)[0] & STATX_BTIME, "no birth time", path)
    seconds, nanoseconds = struct.unpack_from("qI", buf, 80)
    return seconds * 10**9 + nanoseconds

def birth_times():
    for make in (mkfile, os.mkdir):
        make(f"{A}/born")
        created = os.stat(f"{A}/born").st_ctime_ns
        os.utime(f"{A}/born", (1, 1))
        os.rename(f"{A}/born", f"{A}/{make.__name__}")
        same([birth(path) for path in at(make.__name__)], [created] * 2)

def attributes():
    put(f"{A}/flags", b"")
    for path in (A, f"{A}/flags"):
        fd = os.open(path, os.O_RDONLY)
        same(fcntl.ioctl(fd, FS_IOC_GETFLAGS, b"\xff" * 4), bytes(4))
        fcntl.ioctl(fd, FS_IOC_SETFLAGS, bytes(4))
        fails(errno.EOPNOTSUPP, fcntl.ioctl, fd, FS_IOC_SETFLAGS, struct.pack("I", FS_IMMUTABLE_FL))
        check(not os.isatty(fd))
        os.close(fd)

def idmapped():
    with subprocess.Popen(["unshare", "-U", "sh", "-c", "echo; cat"], stdin=-1, stdout=-1) as child:
        child.stdout.readline()
        for table in ("uid_map", "gid_map"):
            with open(f"/proc/{child.pid}/{table}", "w") as f:
                f.write("0 100000 65536")
        users = os.open(f"/proc/{child.pid}/ns/user", os.O_RDONLY)
    os.mkdir(f"{A}/mapped")
    os.chown(f"{A}/mapped", 5, 6)
    tree = checked(libc.syscall(OPEN_TREE, AT_FDCWD, f"{A}/mapped".encode(), 1))
    mapping = struct.pack("4Q", MOUNT_ATTR_IDMAP, 0, 0, users)
    checked(libc.syscall(MOUNT_SETATTR, tree, b"", AT_EMPTY_PATH, mapping, len(mapping)))
    os.fchdir(tree)
    same((os.stat(".").st_uid, os.stat(".").st_gid), (100005, 100006))
    os.setgid(100006)
    os.setuid(100005)
    put("file", b"x")
    os.mkdir("dir")
    os.mkfifo("fifo")
    os.symlink("file", "link")
    os.chmod("file", 0o4755)
    os.truncate("file", 0)
    same(os.stat("file").st_mode, stat.S_IFREG | 0o755)
    for made in ("file", "dir", "fifo", "link"):
        found = os.lstat(f"{B}/mapped/{made}")
        same((found.st_uid, found.st_gid), (5, 6), made)

def is_whiteout(path):
    found = os.lstat(path)
    return (found.st_mode, found.st_rdev, found.st_nlink) == (stat.S_IFCHR, 0, 1)

def whiteouts():
    NOREPLACE, WHITEOUT = 1, 4
    a, b = at("white")[:2]
    os.makedirs(f"{a}/dir")
    os.chown(a, 0, 77)
    os.chmod(a, 0o2777)
    put(f"{a}/old", b"old")
    put(f"{a}/new", b"new")
    same(get(f"{b}/old"), b"old")
    used = inodes_used()
    fails(errno.EEXIST, renameat2, f"{a}/old", f"{a}/new", WHITEOUT | NOREPLACE)
    fails(errno.ENOTDIR, renameat2, f"{a}/dir", f"{a}/new", WHITEOUT)
    same(inodes_used(), used)
    renameat2(f"{a}/old", f"{a}/new", WHITEOUT)
    check(is_whiteout(f"{a}/old"))
    same(get(f"{b}/new"), b"old")
    eventually(lambda: is_whiteout(f"{b}/old"))
    nobody(lambda: renameat2(f"{b}/dir", f"{b}/moved", WHITEOUT | NOREPLACE))
    eventually(lambda: is_whiteout(f"{a}/dir"))
    same((os.lstat(f"{a}/dir").st_uid, os.lstat(f"{a}/dir").st_gid), (65534, 77))
    same((sorted(os.listdir(b)), os.stat(b).st_nlink), (["dir", "moved", "new", "old"], 3))

def overlay():
    lower, merged = f"{CLUSTER}/lower", f"{CLUSTER}/merged"
    for path in (f"{lower}/dir", merged, f"{A}/upper", f"{A}/work"):
        os.makedirs(path)
    for file in ("moved", "removed", "changed", "dir/hidden"):
        put(f"{lower}/{file}", b"lower")
    options = f"lowerdir={lower},upperdir={A}/upper,workdir={A}/work".encode()
    def mount():
        return libc.mount(b"overlay", merged.encode(), b"overlay", 0, options)
    if mount() < 0:
        same(ctypes.get_errno(), errno.ENODEV)
        return print("overlay: not in this kernel")
    os.rename(f"{merged}/moved", f"{merged}/here")
    os.unlink(f"{merged}/removed")
    put(f"{merged}/changed", b", upper", os.O_APPEND)
    subprocess.run(["rm", "-r", f"{merged}/dir"], check=True)
    os.mkdir(f"{merged}/dir")
    checked(libc.umount(merged.encode()))
    # Another node continues with the same layer.
    options = options.replace(A.encode(), B.encode())
    checked(mount())
    same(sorted(os.listdir(merged)), ["changed", "dir", "here"])
    same((os.listdir(f"{merged}/dir"), get(f"{merged}/here")), ([], b"lower"))
    same(get(f"{merged}/changed"), b"lower, upper")
    checked(libc.umount(merged.encode()))

def in_namespace(test):
    def run(_):
        checked(libc.unshare(CLONE_NEWNS))
        subprocess.run(["mount", "--make-rprivate", "/"], check=True)
        test()
        return True
    processes(1, run)

for test, since in [(tmpfiles, (6, 1)), (birth_times, (6, 6)), (attributes, (5, 13)),
                    (idmapped, (6, 12)), (whiteouts, (5, 8)), (overlay, (5, 7)),
                    (positioned_writes, (6, 9))]:
    if KERNEL >= since:
        in_namespace(test)
    else:
        print(f"{test.__name__}: not in this kernel")
