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

"""adopted.py: open files and a resync find backing files that have changed their owner.  Such
files keep no space through idle handles or preallocation."""

# cluster_up 3
# time limit: 3 * LIMIT

import contextlib
import glob
import os
import re
import subprocess
import sys

from files import does, stored_as
from lockers import ctl, pids_of
from nodes import CLUSTER, A, B, C, check, eventually, get, put, same

# OLD and NEW differ by the polynomial of CRC-32C, so they have the same block checksums.  Otherwise
# a mismatch would hide that fused reads the wrong backing file.
TAIL = b"x" * 8187
OLD, NEW = bytes(5) + TAIL, 0x105EC76F1.to_bytes(5, "little") + TAIL

def uncached(fd):
    os.posix_fadvise(fd, 0, 0, os.POSIX_FADV_DONTNEED)
    return os.pread(fd, len(OLD), 0)

def backing_files(node):
    return glob.glob(f"{CLUSTER}/n{node}/db/data/*/*[0-9a-f]")

def is_open_in_fused(node, path):
    fused = int(re.search(rb"fused\S* (\d+)", pids_of(node))[1])
    for fd in os.listdir(f"/proc/{fused}/fd"):
        with contextlib.suppress(FileNotFoundError):
            if os.path.samefile(f"/proc/{fused}/fd/{fd}", path):
                return True
    return False

for name in ("emptied", "removed"):
    put(f"{A}/{name}", OLD)
does(1, "snapshot", "take", "s")

# A reader on another node follows the inode to its new backing file.  Only a repeated read is
# certain to use fused's descriptor.
reader = os.open(f"{B}/emptied", os.O_RDONLY)
check(all(uncached(reader) == OLD for _ in range(3)))
put(f"{A}/emptied", NEW, os.O_TRUNC)
# A read barrier.  Opening the file would replace the descriptor.
does(2, "ls", "/")
eventually(lambda: uncached(reader) == NEW, "the reader stays with the old file")
check(all(uncached(reader) == NEW for _ in range(3)), "the reader returns to the old file")
if sys.platform == "linux":
    [new] = [path for path in backing_files(2) if get(path) == NEW]
    eventually(lambda: uncached(reader) == NEW and is_open_in_fused(2, new), "no new descriptor")
os.close(reader)

# A later open gets the new file too.  It gets no descriptor before the queued writes are done.
check(does(3, "get", "/emptied") == NEW)
check(get(f"{C}/emptied") == NEW, "an open gets the old file")

# A resync keeps a hidden, a new and an adopted file.  It would fetch a deleted one again, so their
# data prove nothing.  They are held open, so that their local inode numbers are not reused.
os.unlink(f"{A}/removed")
does(1, "snapshot", "restore", "s", "/removed")
check(get(f"{C}/removed") == OLD)
ctl("stop", 3)
held = {path: os.open(path, os.O_RDONLY) for path in backing_files(3)}
check(len(held) >= 3, held)
put(f"{CLUSTER}/n3/db/resync", b"begun\n")
ctl("start", 3)
ctl("wait", 3)
eventually(lambda: b"resync: complete" in get(f"{CLUSTER}/n3/log"))
same([path for path, fd in held.items() if not os.path.samestat(os.fstat(fd), os.stat(path))], [])
check((get(f"{C}/emptied"), get(f"{C}/removed")) == (NEW, OLD))
does(3, "verify")


def check_idle_handles():
    """No fused keeps the former backing file of an inode open, even if nothing reads the inode."""
    data = os.urandom(20000)
    put(f"{A}/log", data)
    does(1, "snapshot", "take", "idle")
    users = {1: (A, os.O_WRONLY), 2: (B, os.O_WRONLY | os.O_APPEND), 3: (C, os.O_RDONLY)}
    fds, old = [], {}
    for node, (mount, flags) in users.items():
        check(does(node, "get", "/log") == data)
        [old[node]] = stored_as(node, data)
        fds.append(os.open(f"{mount}/log", flags))
        check(is_open_in_fused(node, old[node]), node)
    os.ftruncate(fds[0], 0)
    eventually(lambda: not any(map(is_open_in_fused, old, old.values())), "an old file stays open")
    os.write(fds[1], b"line")
    eventually(lambda: uncached(fds[2]) == b"line")
    # The restored inode adopts the old file, and the handles stay with the emptied one.
    does(1, "snapshot", "restore", "idle", "/log")
    check(all(does(node, "get", "/log") == data for node in old))
    check(not any(map(is_open_in_fused, old, old.values())), "an adopted file is open")
    for fd in fds:
        os.close(fd)


def check_preallocation(name, change, mib_left):
    """The disks get back the blocks beyond the end of a file that `change` uncharges."""
    data, path = os.urandom(5000), f"{A}/{name}"
    put(path, data)
    subprocess.run(["fallocate", "-n", "-l", "8M", path], check=True)
    check(all(does(node, "get", f"/{name}") == data for node in (1, 2, 3)))
    files = [file for node in (1, 2, 3) for file in stored_as(node, data)]

    def mib_on_disks():
        return [os.stat(file).st_blocks >> 11 for file in files]

    eventually(lambda: mib_on_disks() == [8] * 3, name, "not preallocated")
    does(1, "snapshot", "take", name)
    change(path)
    eventually(lambda: mib_on_disks() == [mib_left] * 3, name, "the space stays taken")
    check(all(get(file) == data for file in files))


def punch(path):
    subprocess.run(["fallocate", "-p", "-o", "1M", "-l", "5M", path], check=True)


if sys.platform == "linux":
    check_idle_handles()
    check_preallocation("unlinked", os.unlink, 0)
    check_preallocation("truncated", lambda path: os.truncate(path, 0), 0)
    check_preallocation("punched", punch, 3)
    does(1, "verify")
