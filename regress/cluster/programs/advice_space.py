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

"""advice_space.py: follows the advice about disks and file systems that are full.

Node 3 has the smallest disk."""

# setup: export DFSD_SEGMENT_MIB=8 DFSD_DEAD_AFTER=5
# cluster_up 3 -g 'reserve 64M'
# setup: DISKFS=tmpfs DISK_INODES=4096
# setup: disks_up 1024 1024 512

import contextlib
import errno
import json
import os
import re
import resource
import shutil
import subprocess

from advice import advice, fill, healthy, problems, refusal, remedy, shell
from disks import MIB, db
from files import does
from nodes import A, check, eventually, fails, put, same
from restarts import ctl, make_leader


def resize(option):
    subprocess.run(["mount", "-o", f"remount,{option}", db(3)], check=True)


def texts():
    return "\n".join(problem["text"] for problem in problems(1))


def free(path):
    space = os.statvfs(path)
    return space.f_bavail * space.f_frsize


@contextlib.contextmanager
def other_program(size=0, files=1):
    """Keeps space on the disk of node 3, in files that are not in the data directory."""
    fds = [os.open(db(3), os.O_TMPFILE | os.O_WRONLY) for _ in range(files)]
    if size:
        os.posix_fallocate(fds[0], 0, size)
    yield
    for fd in fds:
        os.close(fd)


def allocate(name, size):
    with open(f"{A}/{name}", "ab") as file:
        os.posix_fallocate(file.fileno(), file.tell(), size)


def leave_free(name, percent):
    status = json.loads(does(1, "-j", "status"))
    allocate(name, status["bytes_free"] - status["bytes"] * percent // 100)


def is_roomy():
    """Waits until the space of removed files has returned."""
    eventually(lambda: free(A) > 300 * MIB)
    healthy(1, 2, 3)


def snapshots():
    found = json.loads(does(1, "-j", "show", "snapshots"))["snapshots"]
    return [snapshot["name"] for snapshot in found if snapshot["state"] != "dropping"]


def is_disk_full_section(pointer):
    same(advice(pointer, 'see "{}" in dfs-repair(7)'), ("Disk full",))


def disk_low_on_bytes():
    with other_program(free(db(3)) - 120 * MIB):
        is_disk_full_section(
            *remedy(
                1, "disk", "free space on the disk, but not in the data directory, or enlarge it; {}"
            )
        )
        resize("size=768m")
        healthy(1, 2, 3)
    resize("size=512m")
    is_roomy()


def disk_low_on_inodes():
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    with other_program(files=os.statvfs(db(3)).f_favail - 300):
        is_disk_full_section(
            *remedy(
                1, "disk", "free inodes on the disk, but not in the data directory, or add more; {}"
            )
        )
        resize("nr_inodes=8192")
        healthy(1, 2, 3)


def disk_full_while_another_node_is_down():
    """The cluster then needs node 3, and has it back without a restart."""

    def has_no_room():
        for _ in range(64):
            put(f"{A}/rewritten", os.urandom(MIB // 16))
        return "log: no room" in texts()

    make_leader(1)
    with other_program(free(db(3))):
        eventually(lambda: "other programs" in texts())
        advice(texts(), "disk: filled by other programs: free space, or this node falls behind")
        fill(1)
        remedy(1, "stalled", "free space on the disk, but not in the data directory, or repair it")
        eventually(has_no_room)
        same(remedy(1, "stalled", 'see "{}" in dfs-repair(7)', of=3), ("Disk full",))
        advice(texts(), "log: no room for a segment: free disk space")
        ctl("stop", 2)
    ctl("wait", 1, 3)
    fill(3)
    ctl("start", 2)
    is_roomy()


def alternative():
    """What health advises instead of a larger disk for node 3."""
    found, pointer = remedy(1, "space", "enlarge that disk, or {}; {}", of=3)
    is_disk_full_section(pointer)
    return found


def file_system_out_of_inodes():
    """The first snapshot needs some inodes."""
    resize("nr_inodes=500")
    eventually(lambda: os.statvfs(A).f_favail < 500)
    os.mkdir(f"{A}/many")
    fails(errno.ENOSPC, lambda: [put(f"{A}/many/{name}", os.urandom(3000)) for name in range(500)])
    advice(alternative(), "delete files")
    advice(refusal(1, "snapshot", "take", "old"), "file system full: delete files first")
    does(1, "snapshot", "every", "1s", "keep", "1")
    remedy(1, "snapshot", "check the quorum, the free space, and the clocks of the nodes")
    shutil.rmtree(f"{A}/many")
    healthy(1, 2, 3)
    does(1, "snapshot", "every", "1s", "keep", "0")
    check(snapshots(), "the schedule has not resumed")
    does(1, "snapshot", "take", "new")


def file_system_out_of_bytes():
    leave_free("large", 5)
    does(1, "snapshot", "take", "old")
    advice(alternative(), "delete files and drop snapshots")
    os.unlink(f"{A}/large")
    for name in snapshots():
        does(1, "snapshot", "drop", name)
    is_roomy()

    # The last step of "Disk full".
    leave_free("large", 5)
    alternative()
    check(all(problem["kind"] not in ("redundancy", "copies") for problem in problems(1)))
    ctl("stop", 3)
    eventually(lambda: free(A) > 300 * MIB)
    fill(1, 32 * MIB)
    resize("size=1024m")
    ctl("start", 3)
    healthy(1, 2, 3)


def scheduled_snapshot():
    before = snapshots()
    os.utime(A)
    does(1, "snapshot", "every", "1s", "keep", "100")
    eventually(lambda: snapshots() != before)
    does(1, "snapshot", "every", "1s", "keep", "0")


def snapshots_short_of_space():
    allocate("kept", 100 * MIB)
    scheduled_snapshot()
    os.unlink(f"{A}/kept")
    scheduled_snapshot()
    taken = snapshots()

    leave_free("live", 5)
    remedy(2, "snapshot", "free space, or use dfsctl snapshot hold")
    name = re.search(r"snapshot ([\w-]+).*: to be dropped", texts())[1]
    shell(2, f"dfsctl snapshot hold {name}")
    eventually(lambda: "to be dropped" not in texts())
    does(2, "snapshot", "release", name)
    remedy(2, "snapshot", "free space, or use dfsctl snapshot hold")
    os.unlink(f"{A}/live")
    healthy(1, 2, 3)
    same(snapshots(), taken)

    leave_free("live", 5)
    does(1, "snapshot", "every", "1s", "keep", "0", "grace", "1s")
    remedy(2, "snapshot", "free space, then use dfsctl reload")
    os.unlink(f"{A}/live")
    shell(2, "dfsctl reload")
    healthy(1, 2, 3)
    for name in snapshots():
        does(1, "snapshot", "drop", name)
    is_roomy()


fill(1)
disk_low_on_bytes()
disk_low_on_inodes()
disk_full_while_another_node_is_down()
snapshots_short_of_space()
file_system_out_of_inodes()
file_system_out_of_bytes()
