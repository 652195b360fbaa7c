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

"""movesteps.py: "Moving in a tree that is in use" of dfs-guide(7) works as printed.  A bind mount
stands for the old network file system, and the second node has a local copy."""

# setup: [ "$(uname -s)" = Linux ] || skip "needs GNU tar and extended attributes"
# setup: command -v rsync >/dev/null || skip "needs rsync"
# cluster_up 2

import itertools
import os
import threading
from pathlib import Path

import trees
from guide import Steps
from machines import mount
from nodes import CLUSTER, check, eventually, same

OLD = Path(CLUSTER, "old")
SECOND = 1_800_000_000 * 10**9
VANISHED = 24


def work():
    """Creates, rewrites, renames and removes files until the stop."""
    for number in itertools.count():
        new = OLD / "spool/new"
        new.write_bytes(b"%d" % number * 1000)
        os.setxattr(new, "user.number", b"%d" % number)
        os.setxattr(new, trees.ACCESS, trees.acl(number % 1000, 7))
        new.rename(OLD / f"spool/{number % 20}")
        (OLD / f"spool/{(number + 10) % 20}").unlink(missing_ok=True)
        rounds.append(number)
        if stop.wait(0.005):
            return


def set_counter(value):
    """Changes a file without changing its size or the second of its time."""
    (OLD / "counter").write_text(str(value))
    os.utime(OLD / "counter", ns=(SECOND, SECOND + value))


steps = Steps("Moving in a tree that is in use", {"node1": 1, "node2": 2})
trees.make(str(OLD))
(OLD / "spool").mkdir()
os.setxattr(OLD / "spool", trees.DEFAULT, trees.acl(5, 6))
set_counter(1)
places = [f"{CLUSTER}/n{node}/data" for node in (1, 2)]
for place in places:
    Path(place).mkdir()
mount("--bind", OLD, places[0])
Path(places[1], "copy").touch()
rounds = []
stop = threading.Event()
worker = threading.Thread(target=work, daemon=True)
worker.start()
eventually(lambda: len(rounds) > 20, "no work")

steps.run(steps.take("dfsctl import"), node=1)
# rsync would hide an import that has lost the attributes.
same(os.getxattr(f"{CLUSTER}/n1/mnt/data/spool", trees.DEFAULT), trees.acl(5, 6))
trees.change(str(OLD))
rsync = steps.take("rsync")
steps.run(rsync, node=1, statuses=[0, VANISHED])
set_counter(2)
os.setxattr(OLD / "spool", trees.DEFAULT, trees.acl(8, 9))
check(worker.is_alive(), "the work has failed")

stop.set()
worker.join()
steps.run(rsync, node=1)
# Two changes of trees.py keep the size and the time, and only those need the option.
missed = trees.differences(str(OLD), f"{CLUSTER}/n1/mnt/data")
same([line.split(": ")[1] for line in missed], ["data", "data"], missed)
steps.run(rsync.replace("--delete", "--delete --checksum"), node=1)
steps.step("umount")
mounting = steps.take("subtree")
for node, place in enumerate(places, 1):
    steps.run(mounting, node=node)
    check(os.path.ismount(place), place)
    same(trees.differences(str(OLD), place), [])
Path(places[0], "moved").write_text("in")
same(Path(places[1], "moved").read_text(), "in")
check(not (OLD / "moved").exists(), "the old tree is still in use")
steps.end()
