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

"""trees.py: trees with every kind of attribute, for the tests of backups.

	trees.py make DIR		fills the directory, which may be absent
	trees.py change DIR		makes every kind of change to such a tree, once
	trees.py compare [-i what,...] A B

compare prints the differences and exits with 1 if there are any.  It ignores sockets, and what
-i names:

	own		.dfsd, .dfsd.1 and so on at the top
	top		the attributes of A and B themselves
	xattrs, acls	extended attributes; ACLs
	nsec, dirtimes	fractions of modification times; the times of directories
	holes		a file of B that takes much more space than that of A
"""

import errno
import hashlib
import os
import random
import re
import socket
import stat
import struct
import sys

MIB = 1 << 20
HAVE_XATTRS = hasattr(os, "setxattr")
ACCESS, DEFAULT = "system.posix_acl_access", "system.posix_acl_default"
DEEP = b"/".join(b"level%02d" % n + b"-" * 20 for n in range(14))


def acl(user, group):
    """An ACL that names this user and this group."""
    entries = [(1, 7, -1), (2, 5, user), (4, 4, -1), (8, 6, group), (16, 7, -1), (32, 0, -1)]
    return struct.pack("<I", 2) + b"".join(struct.pack("<HHi", *entry) for entry in entries)


class Tree:
    def __init__(self, top):
        self.top = os.fsencode(top)

    def __call__(self, name):
        return os.path.join(self.top, os.fsencode(name))

    def write(self, name, data, offset=0):
        fd = os.open(self(name), os.O_WRONLY | os.O_CREAT, 0o644)
        try:
            assert os.pwrite(fd, data, offset) == len(data), name
        finally:
            os.close(fd)

    def mkdir(self, *names):
        for name in names:
            os.makedirs(self(name), 0o755, exist_ok=True)

    def link(self, name, *others):
        for other in others:
            os.link(self(name), self(other), follow_symlinks=False)

    def xattr(self, name, key, value):
        if HAVE_XATTRS:
            os.setxattr(self(name), key, value, follow_symlinks=False)

    def time(self, name, nanoseconds):
        os.utime(self(name), ns=(nanoseconds, nanoseconds), follow_symlinks=False)


def make(top):
    t, noise = Tree(top), random.Random(1).randbytes
    t.mkdir("", "data", "empty", "links/a", "links/z", "names", "owners", "special", "times")
    t.mkdir("xattrs/dir", "acls/dir", "gone/sub", "moved/sub", "was-dir/sub", "quiet/sub", DEEP)
    for size in (0, 1, 511, 512, 1536, 1537, 4096, 70000, MIB, 3 * MIB + 7):
        t.write(f"data/{size}", noise(size))
    for name, offsets in (("hole", []), ("ends", [0]), ("holes", [MIB + 5, 3 * MIB, 5 * MIB - 9])):
        t.write(f"data/{name}", b"")
        os.truncate(t(f"data/{name}"), 5 * MIB)
        for offset in offsets:
            t.write(f"data/{name}", noise(9), offset)
    for name in ("gone/sub/f", "moved/sub/f", "was-dir/sub/f", "was-file", "quiet/sub/f"):
        t.write(name, name.encode())

    for name in (" ", "-n", "a b", "a.b", "a\nb", "a\\b", "a%41=", "gr\u00fc\u00df", "x" * 255):
        t.write(f"names/{name}", noise(20))
    for name in (b"names/latin\xfc", b"names/" + b"\xff" * 200, DEEP + b"/file", DEEP[:139] + b"/file"):
        t.write(name, noise(20))
    for n in range(90, 96):
        t.mkdir("names/" + "d" * n)

    for name in ("a/one", "a/two", "a/three"):
        t.write(f"links/{name}", noise(3000))
    t.link("links/a/one", "links/z/one", "links/one")
    t.link("links/a/two", "links/z/two")
    t.link(DEEP + b"/file", "links/z/deep")
    outside = os.path.abspath(t("../nowhere"))
    for name, target in (("file", "a/one"), ("dir", "a"), ("out", outside), ("long", "y/" * 200)):
        os.symlink(target, t(f"links/to-{name}"))

    os.mkfifo(t("special/fifo"), 0o640)
    os.mknod(t("special/char"), stat.S_IFCHR | 0o600, os.makedev(240, 3))
    os.mknod(t("special/block"), stat.S_IFBLK | 0o660, os.makedev(4000, 70000))
    t.link("special/fifo", "special/fifo2")
    here = os.getcwd()
    # The path of a socket is short.
    os.chdir(t("special"))
    with socket.socket(socket.AF_UNIX) as unix:
        unix.bind("socket")
    os.chdir(here)

    for uid, gid, mode in ((12, 34, 0o4755), (0, 56, 0o2710), (3000000000, 3000001, 0o640), (7, 7, 0)):
        t.write(f"owners/{uid}", b"owned")
        os.chown(t(f"owners/{uid}"), uid, gid)
        os.chmod(t(f"owners/{uid}"), mode)
    os.lchown(t("links/to-out"), 12, 34)
    os.chown(t("owners"), 5, 6)
    os.chmod(t("owners"), 0o3775)

    for name in ("xattrs/file", "xattrs/program", "acls/file", "acls/dir/plain"):
        t.write(name, name.encode())
    t.xattr("xattrs/file", "user.binary", b"\0\n=\xff" + noise(900))
    t.xattr("xattrs/file", "user.empty", b"")
    t.xattr("xattrs/file", "trusted.gr\u00fc\u00df", b"1")
    t.xattr("xattrs/dir", "user.dir", b"2")
    t.xattr("links/to-file", "trusted.link", b"3")
    t.xattr("", "user.top", b"4")
    t.xattr("xattrs/program", "security.capability", struct.pack("<5I", 0x2000000, 1 << 13, 0, 0, 0))
    t.xattr("acls/file", ACCESS, acl(1001, 1002))
    t.xattr("acls/dir", ACCESS, acl(1003, 1004))
    t.xattr("acls/dir", DEFAULT, acl(1005, 1006))
    t.write("acls/dir/inherited", b"inherited")

    for name, time in (("zero", 0), ("before", -1250000000), ("nsec", 10**18 + 1), ("late", 9 * 10**18)):
        t.write(f"times/{name}", b"")
        t.time(f"times/{name}", time)
    t.time("links/to-dir", 10**18 + 2)
    t.time("times", 10**18 + 3)


def change(top):
    t, noise = Tree(top), random.Random(2).randbytes
    # Neither the size nor the time shows this change, nor does any directory above it.
    for name in ("data/70000", DEEP[:139] + b"/file"):
        before = os.stat(t(name)).st_mtime_ns
        t.write(name, noise(10), 5)
        t.time(name, before)
    t.write("data/1536", noise(5000), 1536)
    t.write("data/new", noise(MIB + 1))
    t.write("data/hole", noise(9), 2 * MIB)
    os.truncate(t(f"data/{3 * MIB + 7}"), MIB + 3)
    for name in ("data/1", "names/a\nb", b"names/latin\xfc", "gone/sub/f", "was-dir/sub/f"):
        os.unlink(t(name))
    for name in ("gone/sub", "gone", "was-dir/sub", "was-dir"):
        os.rmdir(t(name))
    os.rename(t("moved"), t("arrived"))
    os.symlink("data", t("was-dir"))
    os.unlink(t("was-file"))
    t.mkdir("was-file")
    t.write("was-file/f", b"below")
    # The link count stays the same, and the other names do not change.
    os.rename(t("links/one"), t("links/0"))
    os.unlink(t("links/z/two"))
    t.link("links/a/three", "links/z/three")
    os.unlink(t("links/to-dir"))
    os.symlink("z", t("links/to-dir"))
    os.chmod(t("owners/7"), 0o400)
    os.chown(t("special/char"), 8, 9)
    os.chmod(t("empty"), 0o700)
    t.time("times/nsec", 10**18 + 4)
    t.xattr("xattrs/file", "user.binary", b"changed")
    t.xattr("acls/file", ACCESS, acl(1007, 1002))
    if HAVE_XATTRS:
        os.removexattr(t("xattrs/dir"), "user.dir")


def digest(path):
    with open(path, "rb") as file:
        return hashlib.file_digest(file, "sha1").hexdigest()


def attributes(path, st, ignored):
    found = {"mode": oct(st.st_mode), "owner": (st.st_uid, st.st_gid)}
    if not (stat.S_ISDIR(st.st_mode) and "dirtimes" in ignored):
        found["mtime"] = st.st_mtime_ns // (10**9 if "nsec" in ignored else 1)
    if stat.S_ISREG(st.st_mode):
        found.update(size=st.st_size, data=digest(path), space=st.st_blocks * 512)
    elif stat.S_ISLNK(st.st_mode):
        found["target"] = os.readlink(path)
    elif stat.S_ISCHR(st.st_mode) or stat.S_ISBLK(st.st_mode):
        found["device"] = st.st_rdev
    try:
        keys = os.listxattr(path, follow_symlinks=False) if HAVE_XATTRS else []
    except OSError as e:
        if e.errno != errno.ENOTSUP:
            raise
        keys = []
    for key in keys:
        if ("acls" if key in (ACCESS, DEFAULT) else "xattrs") not in ignored:
            found[key] = os.getxattr(path, key, follow_symlinks=False)
    return found


def describe(top, ignored=()):
    """The attributes of each path.  A hard link has the first name of its file as one of them."""
    t, found, first_names, pending = Tree(top), {}, {}, [b""]
    while pending:
        name = pending.pop()
        st = os.lstat(t(name))
        if stat.S_ISSOCK(st.st_mode) or "own" in ignored and re.fullmatch(rb"\.dfsd(\.\d+)?", name):
            continue
        found[name] = attributes(t(name), st, ignored) if name or "top" not in ignored else {}
        if stat.S_ISDIR(st.st_mode):
            pending += (os.path.join(name, entry) for entry in sorted(os.listdir(t(name)), reverse=True))
        else:
            found[name]["first name"] = first_names.setdefault(st.st_ino, name)
    return found


def differences(top_a, top_b, ignored=()):
    a, b = describe(top_a, ignored), describe(top_b, ignored)
    lines = [f"{name}: only in {top_a if name in a else top_b}" for name in sorted(a.keys() ^ b.keys())]
    for name in sorted(a.keys() & b.keys()):
        for key in sorted(a[name].keys() | b[name].keys()):
            ours, theirs = a[name].get(key), b[name].get(key)
            if key == "space" and None not in (ours, theirs):
                differs = "holes" not in ignored and theirs > ours + MIB
            else:
                differs = ours != theirs
            if differs:
                lines.append(f"{name}: {key}: {ours!r:.80} != {theirs!r:.80}")
    return lines


def main():
    match sys.argv[1:]:
        case ["make", top]:
            return make(top)
        case ["change", top]:
            return change(top)
        case ["compare", "-i", ignored, a, b]:
            lines = differences(a, b, ignored.split(","))
        case ["compare", a, b]:
            lines = differences(a, b)
        case _:
            return __doc__
    return "\n".join(lines[:40]) or None


if __name__ == "__main__":
    sys.exit(main())
