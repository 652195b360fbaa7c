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

"""generations.py: inode numbers repeat after a recovery, a salvage and an import into a new
cluster, but an old file handle then opens its own file or none."""

# setup: [ "$(uname -s)" = Linux ] || skip "needs Linux"
# cluster_up 3
# time limit: 5 * LIMIT

import ctypes
import errno
import os
import shutil
import struct
import subprocess

from files import attempt, does
from lockers import BIN, ctl
from nodes import (
    AT_FDCWD,
    CLUSTER,
    A,
    B,
    check,
    everywhere,
    libc,
    put,
    retry,
    same,
)

DB = f"{CLUSTER}/n1/db"

def create(mount, prefix):
    """Creates files that contain their names.  Returns the inode number and handle of each."""
    made = {}
    for name in (f"{prefix}{n}" for n in range(20)):
        put(f"{mount}/{name}", name.encode(), os.O_SYNC)
        handle = ctypes.create_string_buffer(struct.pack("Ii", 128, 0) + bytes(128))
        path, mount_id = f"{mount}/{name}".encode(), ctypes.byref(ctypes.c_int())
        same(libc.name_to_handle_at(AT_FDCWD, path, handle, mount_id, 0), 0)
        made[name] = os.stat(path).st_ino, handle
    return made

def opened(files):
    """The contents of the files that the handles open on node 1."""
    top, found = os.open(A, os.O_RDONLY), []
    for _, handle in files.values():
        fd = libc.open_by_handle_at(top, handle, os.O_RDWR)
        if fd < 0:
            same(ctypes.get_errno(), errno.ESTALE)
            continue
        with open(fd) as file:
            found.append(file.read())
    os.close(top)
    return found

def must_be_stale(lost):
    """The handles open nothing, although other files have their inode numbers."""
    check({entry.inode() for entry in os.scandir(A)} & {ino for ino, _ in lost.values()})
    same(opened(lost), [])

def start():
    ctl("start", 1)
    ctl("wait", 1)

kept = create(A, "kept")
everywhere("kept19")
ctl("stop", 1)
lost = create(B, "lost")
ctl("kill", 2, 3)
ctl("start", 1)
retry(lambda: attempt(1, "recover", data=b"demo\n").returncode == 0, "recover")
ctl("wait", 1)
create(A, "recovered")
must_be_stale(lost)
same(opened(kept), list(kept))

# Without its log, the salvaged node is back at its last checkpoint.
ctl("stop", 1)
shutil.copy(f"{DB}/meta/data.mdb", f"{CLUSTER}/checkpoint")
start()
lost = create(A, "unlogged")
ctl("stop", 1)
shutil.copyfile(f"{CLUSTER}/checkpoint", f"{DB}/meta/data.mdb")
shutil.rmtree(f"{DB}/wal")
subprocess.run([f"{BIN}/dfsd", "-d", "-f", f"{CLUSTER}/n1/conf", "-S", "demo"], check=True,
               env={**os.environ, "DFSD_LIBEXEC": BIN})
start()
create(A, "salvaged")
must_be_stale(lost)
same(opened(kept), list(kept))

backup = does(1, "export")
ctl("stop", 1)
for n in 1, 2, 3:
    shutil.rmtree(f"{CLUSTER}/n{n}/db")
ctl("start", 1, 2, 3)
ctl("wait", 1)
does(1, "import", "/", data=backup)
must_be_stale(kept)
