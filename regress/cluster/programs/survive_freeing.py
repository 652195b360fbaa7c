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

"""survive_freeing.py: locks and unlinked files are freed when their holder or their mount ends."""

import json
import os
import signal

import restarts
from files import does
from lockers import TAKES_OVER, Locker, ctl, force_remount, shown
from nodes import A, B, eventually


def inodes():
    s = os.statvfs(B)
    return s.f_files - s.f_ffree

def hold_unlinked():
    holder = Locker(f"{A}/unlinked", os.O_RDWR | os.O_CREAT)
    holder.must("write", "data")
    holder.must("fsync")
    holder.must("lock", "ex")
    holder.must("flock", "ex")
    os.unlink(f"{B}/unlinked")
    eventually(lambda: inodes() == before + 1)
    return holder

def all_is_freed(*what):
    eventually(lambda: not shown(2), "locks", *what)
    eventually(lambda: inodes() == before, "inodes", *what)
    eventually(lambda: json.loads(does(1, "-j", "show", "mounts"))["mounts"][0]["open"] == 0, *what)

before = inodes()
for fault in [restarts.kill_raftd, restarts.restart] + [restarts.kill_both] * TAKES_OVER:
    holder = hold_unlinked()
    fault(1)
    holder.must("close")
    all_is_freed("close", fault)
    holder.leave()

    holder = hold_unlinked()
    fault(1)
    force_remount(1)
    all_is_freed("unmount", fault)
    holder.end()

holder = hold_unlinked()
with restarts.raftd_down(1):
    os.kill(holder.pid, signal.SIGKILL)
holder.end()
ctl("wait", 1)
all_is_freed("exit while raftd is down")
