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

"""handles.py: a file handle opens its file on every node, also after a rename, and is stale once
the file is removed.  It does not lead out of a mounted subtree."""

# setup: [ "$(uname -s)" = Linux ] || skip "needs Linux"
# cluster_up 3
# setup: mkdir "$(mnt 1)/web" || fail "mkdir"
# setup: mount_more 3 "$CLUSTER/web" 'subtree "/web"'
# time limit: 5 * LIMIT

import ctypes
import errno
import json
import os
import struct
import subprocess

from lockers import dfsctl
from nodes import (
    AT_FDCWD,
    CLUSTER,
    MOUNTS,
    A,
    B,
    C,
    check,
    eventually,
    fails,
    libc,
    put,
    same,
    there,
)

WEB = f"{CLUSTER}/web"

def handle(path):
    buf = ctypes.create_string_buffer(struct.pack("Ii", 128, 0) + bytes(128))
    same(libc.name_to_handle_at(AT_FDCWD, path.encode(), buf, ctypes.byref(ctypes.c_int()), 0), 0)
    return buf

def by_handle(mount, buf, flags=os.O_RDONLY):
    top = os.open(mount, os.O_RDONLY)
    fd, error = libc.open_by_handle_at(top, buf, flags), ctypes.get_errno()
    os.close(top)
    if fd < 0:
        raise OSError(error, os.strerror(error))
    return fd

def read(mount, buf):
    with open(by_handle(mount, buf), "rb") as f:
        return f.read()

def open_files(node):
    shown = subprocess.check_output(dfsctl(node, "-j", "show", "mounts"))
    return sum(mount["open"] for mount in json.loads(shown)["mounts"])

# The kernels of the other nodes have never seen these inodes.
os.makedirs(f"{A}/a/b/c")
put(f"{A}/a/b/c/file", b"first")
os.symlink("file", f"{A}/a/b/c/link")
file, link, deep = (handle(f"{A}/a/b/c/{name}") for name in ("file", "link", "."))
same(read(B, file), b"first")
fd = by_handle(B, link, os.O_PATH)
same(os.readlink("", dir_fd=fd), "file")
fd = by_handle(C, deep)
same((sorted(os.listdir(fd)), os.readlink(f"/proc/self/fd/{fd}")), (["file", "link"], f"{C}/a/b/c"))
os.mkdir("new", dir_fd=fd)
check(there(f"{A}/a/b/c/new"))
same(handle(f"{C}/a/b/c/file").raw, file.raw)

# A handle sees changes, and follows its file.
with open(by_handle(B, file, os.O_WRONLY), "wb") as f:
    f.write(b"second")
os.rename(f"{A}/a/b/c/file", f"{A}/moved")
os.rename(f"{A}/a/b", f"{A}/b")
same([read(mount, file) for mount in MOUNTS], [b"second"] * 3)
fd = by_handle(B, deep)
same(sorted(os.listdir(fd)), ["link", "new"])
# Linux sends RELEASE asynchronously, and the handle stays valid while the file is open.
eventually(lambda: not any(open_files(node) for node in (1, 2, 3)))
os.unlink(f"{A}/moved")
for mount in MOUNTS:
    fails(errno.ESTALE, read, mount, file)

# The handle is also stale if the kernel caches the inode, and retries the open after ESTALE.
for _ in range(20):
    put(f"{A}/removed", b"removed")
    removed = handle(f"{A}/removed")
    fd = by_handle(B, removed, os.O_PATH)
    os.unlink(f"{A}/removed")
    fails(errno.ESTALE, read, B, removed)
    os.close(fd)

put(f"{A}/used", b"used")
used = handle(f"{A}/used")
with open(f"{B}/used"):
    os.unlink(f"{A}/used")
    same(read(B, used), b"used")

# A new file is found at once.
for number in range(50):
    put(f"{A}/web/{number}", b"%d" % number)
    new = handle(f"{A}/web/{number}")
    same((read(B, new), read(WEB, new)), (b"%d" % number,) * 2)

os.makedirs(f"{A}/web/x/y")
put(f"{A}/web/x/y/inside", b"inside")
put(f"{A}/b/secret", b"secret")
secret = handle(f"{A}/b/secret")
same(read(WEB, handle(f"{A}/web/x/y/inside")), b"inside")
same(os.listdir(by_handle(WEB, handle(f"{A}/web/x/y"))), ["inside"])
for outside in (secret, deep):
    fails(errno.ESTALE, by_handle, WEB, outside)
os.rename(f"{A}/b/secret", f"{A}/web/x/public")
same(read(WEB, secret), b"secret")
