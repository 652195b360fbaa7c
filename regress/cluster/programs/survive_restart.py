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

"""survive_restart.py: dfsctl restart and the configuration; an expired lease."""

import os
import subprocess

import restarts
from files import attempt, command
from lockers import Locker, ctl, end_all, must_wait
from nodes import CLUSTER, A, B, check, eventually, get, same


def as_user(*words):
    return subprocess.run(command(1, *words), user=65534, group=0, extra_groups=[],
                          check=False).returncode

def has_lost_its_lock(holder):
    eventually(lambda: holder.do("read") == "EIO")
    holder.must("write", "too late", want="EIO")
    holder.must("fsync", want="EIO")
    holder.must("close", want="EIO")
    holder.leave()

holder, rival, bystander = Locker(f"{A}/held"), Locker(f"{B}/held"), Locker(f"{A}/awaited")
holder.must("lock", "ex")
pids = restarts.pids(1)
same((as_user("show", "mounts"), as_user("restart")), (0, 1))
restarts.edit_conf(1, "lock lease 3600", "lock lease never")
done = attempt(1, "restart")
check(done.returncode == 1 and done.stderr and not done.stdout, done)
same(restarts.pids(1), pids)
holder.must("fsync")
rival.must("lock", "ex", want="EAGAIN")

# A reload refuses this change.
restarts.edit_conf(1, "lock lease never", "lock lease 5")
same(attempt(1, "reload").returncode, 1)
restarts.restart(1)
has_lost_its_lock(holder)
rival.must("lock", "ex", 0, 0, True)
rival.must("lock", "un")

holder = Locker(f"{A}/held")
holder.must("lock", "ex")
must_wait(rival, "lock", "ex", 0, 0, True)
with restarts.raftd_down(1):
    same(rival.answer(), "ok")
    rival.must("write", "taken")
    rival.must("fsync")
ctl("wait", 1)
has_lost_its_lock(holder)
same(get(f"{A}/held"), b"taken")
# The entire node is fenced until its mounts are drained.
eventually(lambda: attempt(1, "health").returncode == 0)
bystander.must("write", "unaffected")
bystander.must("fsync")
end_all()

# A mount with other flags is replaced, and its neighbour is not.
reader = Locker(f"{CLUSTER}/n1/snap/first/site/page", os.O_RDONLY)
restarts.edit_conf(1, "ahead no", "ahead no\n\tnoexec yes")
restarts.restart(1)
check(os.statvfs(A).f_flag & os.ST_NOEXEC)
reader.must("read", 8, want="=snapshot")
end_all()
