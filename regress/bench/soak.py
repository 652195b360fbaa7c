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

"""soak.py: runs the workloads of compare.py in turn on the cluster in $CLUSTER, and removes their
files, so that the tree does not grow.  Prints the memory of the daemons as time passes, and once
more when the cluster has become idle.

    SOAK   the seconds of work (7200)

Each line has the largest values of its period and of all nodes, in MiB.  "heap" is anonymous
memory, and "node" is the proportional set size of all processes of a node.  "entries" is the
length of the log so far.
"""

import itertools
import os
import shutil
import time
from pathlib import Path

from compare import prepare, run_workers
from cost import NODES, pids, show_log
from workloads import WORKLOADS

SOAK = float(os.environ.get("SOAK", "7200"))
PERIODS = 12
# Seconds for the last checkpoints, the purge of the log, and the release of memory.
SETTLE = 120


def mib(pid: str, field: str) -> float:
    words = Path(f"/proc/{pid}/smaps_rollup").read_text().split()
    return int(words[words.index(f"{field}:") + 1]) / 1024


def sample() -> list[float]:
    def largest(field: str, *names: str) -> float:
        return max(sum(mib(pid, field) for pid in pids(node, *names)) for node in NODES)

    node = largest("Pss", "parent", "raftd", "fused")
    return [largest("Anonymous", "raftd"), largest("Anonymous", "fused"), node]


def report(title: str, samples: list[list[float]]) -> None:
    cells = "".join(f"{max(column):12.1f}" for column in zip(*samples, strict=True))
    print(f"{title:>10}{show_log(NODES[0])['last']:12}{cells}", flush=True)


def main() -> None:
    print(f"{'seconds':>10}{'entries':>12}{'raftd heap':>12}{'fused heap':>12}{'node':>12}")
    began, workloads = time.monotonic(), itertools.cycle(WORKLOADS.values())
    for period in range(1, PERIODS + 1):
        samples: list[list[float]] = []
        while not samples or time.monotonic() - began < SOAK * period / PERIODS:
            workload = next(workloads)
            tops = prepare(workload, [node / "mnt" for node in NODES])
            run_workers(workload, tops)
            samples.append(sample())
            shutil.rmtree(tops[0])
        report(f"{time.monotonic() - began:.0f}", samples)
    time.sleep(SETTLE)
    report("idle", [sample()])


if __name__ == "__main__":
    main()
