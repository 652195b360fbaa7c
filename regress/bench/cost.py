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

"""cost.py: runs the workloads of compare.py on the cluster in $CLUSTER, and prints what one
operation costs, summed over all nodes.  It reads the same variables as compare.py.

    cpu       microseconds of processor time in raftd and fused
    wakeups   times that one of their threads went to sleep
    syscalls  their system calls, if perf(1) is installed
    packets   packets that the nodes have sent
    entries   log entries, counted once
    flushes   flushes of a log
"""

import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable
from pathlib import Path

from compare import FILES, ROWS, prepare, run_workers
from workloads import WORKLOADS, write_archive

CLUSTER = Path(os.environ["CLUSTER"])
NODES = sorted(CLUSTER.glob("n[0-9]"))
COLUMNS = ("cpu", "wakeups", "syscalls", "packets", "entries", "flushes")


def pids(node: Path, *names: str) -> list[str]:
    lines = (line.split() for line in (node / "procs").read_text().splitlines())
    return [pid for name, pid, _birth in lines if name in names]


def show_log(node: Path) -> dict[str, int]:
    dfsctl = Path(os.environ["BIN"], "dfsctl")
    command = [dfsctl, "-s", node / "dfsd.sock", "-j", "show", "log"]
    return json.loads(subprocess.check_output(command))


def cpu_seconds(nodes: list[Path]) -> float:
    """The processor time of raftd and fused on these nodes."""
    ticks = 0
    for node in nodes:
        for pid in pids(node, "raftd", "fused"):
            fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
            ticks += sum(map(int, fields[11:13]))
    return ticks / os.sysconf("SC_CLK_TCK")


def read_counters() -> Counter[str]:
    """A thread that ends takes its wakeups with it, but raftd's and fused's rarely do."""
    counts = Counter(cpu=round(1_000_000 * cpu_seconds(NODES)))
    for node in NODES:
        for pid in pids(node, "raftd", "fused"):
            for status in Path(f"/proc/{pid}/task").glob("*/status"):
                words = status.read_text().split()
                counts["wakeups"] += int(words[words.index("voluntary_ctxt_switches:") + 1])
        words = Path(f"/proc/{pids(node, 'raftd')[0]}/net/dev").read_text().split()
        counts["packets"] += int(words[words.index("eth0:") + 10])
        log = show_log(node)
        counts["flushes"] += log["flushes"]
        counts["entries"] = max(counts["entries"], log["last"])
    return counts


def count_syscalls() -> subprocess.Popen[str] | None:
    if not shutil.which("perf"):
        return None
    targets = ",".join(pid for node in NODES for pid in pids(node, "raftd", "fused"))
    command = ["perf", "stat", "-x,", "-e", "raw_syscalls:sys_enter", "-p", targets]
    perf = subprocess.Popen(command, stderr=subprocess.PIPE, text=True)
    # perf gives no sign when it has attached.
    time.sleep(0.3)
    return perf


def report(title: str, work: Callable[[], tuple[int, float]]) -> None:
    """`work` returns the number of its operations, and their rate."""
    perf, before = count_syscalls(), read_counters()
    operations, rate = work()
    counts = read_counters() - before
    if perf:
        perf.send_signal(signal.SIGINT)
        counts["syscalls"] = int(perf.communicate()[1].split(",")[0])
    each = (counts[column] / operations for column in COLUMNS)
    cells = "".join(f"{value:9.{0 if value >= 100 else 2}f}" for value in each)
    print(f"{title:<16}{rate:8.0f}{cells}", flush=True)


def report_workload(name: str) -> None:
    workload = WORKLOADS[name]
    tops = prepare(workload, [node / "mnt" for node in NODES])

    def work() -> tuple[int, float]:
        results = run_workers(workload, tops)
        return sum(count for count, _ in results), sum(count / time for count, time in results)

    report(name, work)


def report_command(title: str, *command: str | Path) -> None:
    def work() -> tuple[int, float]:
        began = time.monotonic()
        subprocess.run(command, check=True)
        return FILES, FILES / (time.monotonic() - began)

    report(title, work)


def report_tree() -> None:
    top = Path(tempfile.mkdtemp(dir=NODES[1] / "mnt"))
    with tempfile.NamedTemporaryFile() as archive:
        write_archive(Path(archive.name), FILES)
        report_command("tar", "tar", "-xf", archive.name, "-C", top)
    report_command("rm", "rm", "-rf", top)


def main() -> None:
    for name in ROWS:
        if name not in WORKLOADS and name != "tree":
            sys.exit(f"cost: {name}: no such row: use {' '.join(WORKLOADS)} or tree")
    print(f"{'':<16}{'a second':>8}{''.join(f'{column:>9}' for column in COLUMNS)}")
    for name in ROWS:
        if name == "tree":
            report_tree()
        else:
            report_workload(name)


if __name__ == "__main__":
    main()
