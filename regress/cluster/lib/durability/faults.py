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

"""faults.py: the faults of the model.  Each calls load.start() when the workers are to run beside
it, and returns with the fault removed."""

import os
import time

import restarts
from durability.calls import Process
from files import does
from lockers import TAKES_OVER
from nodes import LIMIT, MOUNTS, eventually, retry, same

# dfsd replaces a mount whose fused keeps crashing within this many seconds of its start.
CRASH_LOOP = 11


class Faults:
    KINDS = ("cut", "lost_lock", "lost_lock", "raftd_down", "full_quota", "full_quota",
             "restart", "kill_raftd", "kill_fused")

    def __init__(self):
        self.bystander, self.rival = Process(), Process()
        self.next_kill = {}

    def cut(self, node, rng, load):
        """The longer cuts outlast the shorter timeouts and the lock lease."""
        restarts.ctl("cut", node)
        load.start()
        time.sleep(rng.choice([0.5, 2.5, 4.5, 6]))
        self.heal(node, rng, load)

    def lost_lock(self, node, rng, load):
        """A process that writes nothing loses its lock to another node, which fences its own node."""
        name, other = f"{load.directory}/lock", node % len(MOUNTS) + 1
        retry(lambda: self.takes_lock(self.bystander, node, name), "the lock of the bystander")
        restarts.ctl("cut", node)
        load.start()
        # These calls can time out until the other nodes have a leader, and the lease has ended.
        eventually(lambda: self.takes_lock(self.rival, other, name), "the lock of the rival")
        self.heal(node, rng, load)
        for process in self.rival, self.bystander:
            process.call("exit")

    def raftd_down(self, node, rng, load):
        with restarts.raftd_down(node):
            load.start()
            time.sleep(rng.choice([0.5, 2.5, 4.5]))

    def full_quota(self, _node, _rng, load):
        """Every write that needs a new block fails, on all nodes."""
        does(load.steady_node, "quota", "-b", "4K", f"/{load.directory}")
        load.start()
        load.wait()
        does(load.steady_node, "quota", "-b", "1G", f"/{load.directory}")

    def restart(self, node, _rng, load):
        load.start()
        restarts.restart(node)

    def kill_raftd(self, node, _rng, load):
        load.start()
        restarts.kill(node, "raftd")

    def kill_fused(self, node, _rng, load):
        """Where a mount cannot outlast its fused, raftd is killed instead."""
        eventually(lambda: time.monotonic() > self.next_kill.get(node, 0))
        load.start()
        restarts.kill(node, "fused" if TAKES_OVER else "raftd")
        self.next_kill[node] = time.monotonic() + CRASH_LOOP

    def heal(self, node, rng, load):
        """Ends a cut, sometimes after a crash on the node that is cut off."""
        if crash := rng.choice([None, None, None, None, self.kill_raftd, self.kill_fused]):
            event = load.history.begin(crash.__name__, node)
            crash(node, rng, load)
            load.history.finish(event)
        restarts.ctl("heal")

    @staticmethod
    def takes_lock(process, node, name):
        if process.call("open", f"{MOUNTS[node - 1]}/{name}", os.O_RDWR)[0]:
            return False
        error, _ = process.call("lock", None, LIMIT / 2)
        if error:
            same(process.call("exit")[0], "exited")
        return not error
