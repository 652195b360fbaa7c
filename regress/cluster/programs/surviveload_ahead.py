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

"""surviveload_ahead.py: restarts with early acknowledgement."""

import contextlib
import itertools
import json
import os
import signal
import subprocess

import restarts
from files import does
from lockers import Locker, ctl, dfsctl, end_all
from nodes import CLUSTER, A, B, check, eventually, get, put, same, there, tries


class Keeper(Locker):
    """Fills a new tree on node 1, and keeps the last files open."""

    def do_fill(self, top):
        self.files = {}
        with contextlib.suppress(OSError):
            os.mkdir(f"{A}/{top}")
            for n in itertools.takewhile(lambda _: not there(f"{CLUSTER}/{top}.stop"), itertools.count()):
                name = f"{top}/{n // 50}/{n}"
                if n % 50 == 0:
                    os.mkdir(f"{A}/{top}/{n // 50}")
                self.files[name] = os.open(f"{A}/{name}", os.O_WRONLY | os.O_CREAT | os.O_EXCL)
                if n == 200:
                    put(f"{CLUSTER}/{top}.begun", b"")
                if len(self.files) > 100:
                    os.close(self.files.pop(next(iter(self.files))))

    def do_count_lost(self):
        self.lost = [fd for name, fd in self.files.items() if not there(f"{B}/{name}")]
        return len(self.lost)

    def do_sync_lost(self):
        return b" ".join({self.attempt(os.fsync, fd) for fd in self.lost}).decode()

def alarm():
    done = subprocess.run(dfsctl(1, "-j", "status"), capture_output=True, check=False)
    return json.loads(done.stdout)["alarm"] or ""

def loses(top):
    """Whether acknowledged files were pending when node 1 was cut off."""
    restarts.make_leader(2)
    keeper = Keeper(f"{A}/log")
    keeper.ask("fill", top)
    eventually(lambda: there(f"{CLUSTER}/{top}.begun"))
    ctl("cut", 1)
    # These conflict with the pending changes, so that no later raftd can commit them.
    there(f"{B}/{top}/none")
    for d in [".", *os.listdir(f"{B}/{top}")]:
        put(f"{B}/{top}/{d}/other", b"kept")
    (fused,), recoveries = restarts.pids(1, "fused"), restarts.logged(1, "recovered")
    with restarts.raftd_down(1):
        os.kill(fused, signal.SIGSTOP)
        put(f"{CLUSTER}/{top}.stop", b"")
        ctl("heal")
    # The raftd that finds the loss dies before it can tell fused.
    try:
        eventually(lambda: restarts.logged(1, "recovered") > recoveries)
        restarts.kill(1, "raftd")
    finally:
        os.kill(fused, signal.SIGCONT)
    ctl("wait", 1)
    same(keeper.answer(), "ok")
    lost = int(keeper.do("count_lost"))
    if lost:
        eventually(lambda: "acknowledged changes: lost" in alarm())
        bystander.must("fsync", want="EIO")
        bystander.must("fsync")
        keeper.must("sync_lost", want="EIO")
        same(get(f"{A}/{top}/other"), b"kept")
        print(f"{lost} open files were lost and reported")
    else:
        # Changes to closed files may have been lost.
        bystander.do("fsync")
    keeper.end()
    does(1, "reload")
    eventually(lambda: not alarm())
    return lost

restarts.edit_conf(1, "ahead no", "ahead yes")
restarts.restart(1)
bystander = Locker(f"{A}/log")
check(any(loses(f"lost{n}") for n in tries(range(8), "losing a change")), "nothing was pending")
end_all()
