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
operation costs, summed over all nodes.  It reads the same variables as compare.py, but runs the
rows with 16 writers only if ROWS names them, and has no rows with a delay.

    cpu       microseconds of processor time in raftd and fused
    wakeups   times that one of their threads went to sleep
    syscalls  their system calls, if perf(1) is installed
    packets   packets that the nodes have sent
    entries   log entries, counted once
    flushes   flushes of a log

perf(1) also counts the wakeups.  Without it they come from /proc, which omits threads that end
during the measurement, as those of tokio's blocking pool can.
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
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from subprocess import PIPE

from bench import processor_ns
from compare import FILES, ROWS, prepare, run_workers
from workloads import UNDELAYED, WORKLOADS, write_archive

CLUSTER = Path(os.environ["CLUSTER"])
NODES = sorted(CLUSTER.glob("n[0-9]"))
COLUMNS = ("cpu", "wakeups", "syscalls", "packets", "entries", "flushes")
EVENTS = {"wakeups": "sched:sched_switch", "syscalls": "raw_syscalls:sys_enter"}


def pids(node: Path, *names: str) -> list[str]:
    lines = (line.split() for line in (node / "procs").read_text().splitlines())
    return [pid for name, pid, _birth in lines if name in names]


def show_log(node: Path) -> dict[str, int]:
    dfsctl = Path(os.environ["BIN"], "dfsctl")
    command: list[str | Path] = [dfsctl, "-s", node / "dfsd.sock", "-j", "show", "log"]
    return dict(json.loads(subprocess.check_output(command)))


def cpu_seconds(nodes: list[Path]) -> float:
    """The processor time of raftd and fused on these nodes."""
    return sum(processor_ns(int(pid)) for node in nodes for pid in pids(node, "raftd", "fused")) / 1e9


def read_counters() -> Counter[str]:
    counts = Counter(cpu=round(1_000_000 * cpu_seconds(NODES)))
    for node in NODES:
        words = Path(f"/proc/{pids(node, 'raftd')[0]}/net/dev").read_text().split()
        counts["packets"] += int(words[words.index("eth0:") + 10])
        log = show_log(node)
        counts["flushes"] += log["flushes"]
        counts["log bytes"] += log["written"]
        counts["entries"] = max(counts["entries"], log["last"])
    return counts


def daemons() -> list[str]:
    return [pid for node in NODES for pid in pids(node, "raftd", "fused")]


def wakeups_by_thread() -> Counter[str]:
    counts: Counter[str] = Counter()
    for pid in daemons():
        for thread in Path(f"/proc/{pid}/task").iterdir():
            with suppress(FileNotFoundError, ProcessLookupError):
                words = (thread / "status").read_text().split()
                counts[thread.name] = int(words[words.index("voluntary_ctxt_switches:") + 1])
    return counts


@contextmanager
def count_by_proc(counts: Counter[str]) -> Iterator[None]:
    before = wakeups_by_thread()
    yield
    counts["wakeups"] = (wakeups_by_thread() - before).total()


@contextmanager
def count_by_perf(counts: Counter[str], wait: Callable[[], object] = int) -> Iterator[None]:
    """Calls `wait` once perf has attached, and counts from its return."""
    command = ["perf", "stat", "-x,", "-D", "-1", "--control", "fd:0,1", "-p", ",".join(daemons())]
    # The low byte of the state is 0 for a thread that was preempted.
    command += ["-e", EVENTS["wakeups"], "--filter", "prev_state & 255", "-e", EVENTS["syscalls"]]
    with subprocess.Popen(command, stdin=PIPE, stdout=PIPE, stderr=PIPE, text=True) as perf:

        def tell(word: str) -> None:
            print(word, file=perf.stdin, flush=True)
            if not (perf.stdout and perf.stdout.readline()):
                sys.exit(f"cost: perf: {perf.communicate()[1]}")

        try:
            tell("ping")
            wait()
            tell("enable")
            yield
        finally:
            perf.send_signal(signal.SIGINT)
        lines = perf.communicate()[1].splitlines()
    for column, event in EVENTS.items():
        (value,) = (line.split(",")[0] for line in lines if f",{event}," in line)
        counts[column] = 0 if value == "<not counted>" else int(value)


def report(title: str, work: Callable[[], tuple[int, float]]) -> None:
    """`work` returns the number of its operations, and their rate."""
    counts: Counter[str] = Counter()
    with count_by_perf(counts) if shutil.which("perf") else count_by_proc(counts):
        before = read_counters()
        operations, rate = work()
        counts.update(read_counters() - before)
    each = (counts[column] / operations for column in COLUMNS)
    cells = "".join(f"{value:9.{0 if value >= 100 else 2}f}" for value in each)
    print(f"{title:<16}{rate:8.0f}{cells}", flush=True)


def report_workload(name: str) -> None:
    workload = UNDELAYED[name]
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
        if name not in UNDELAYED and name != "tree":
            sys.exit(f"cost: {name}: no such row: use {' '.join(UNDELAYED)} or tree")
    print(f"{'':<16}{'a second':>8}{''.join(f'{column:>9}' for column in COLUMNS)}")
    for name in ROWS or [*WORKLOADS, "tree"]:
        if name == "tree":
            report_tree()
        else:
            report_workload(name)


if __name__ == "__main__":
    main()
