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

"""features.py small|large: times the rows of feature_rows.py on node 2 of the new cluster in
$CLUSTER and on the local disk, by turns, and counts what they cost.

    ROWS      the rows to measure (all)
    RUNS      the number of turns, of which the median counts (3)

The first two columns are the milliseconds of a turn, and the ratio is the median of their
quotients.  The next columns are for one unit of the input, and cover raftd and fused of all nodes:

    cpu       microseconds of processor time
    syscalls  all system calls, in the first turn only, because perf(1) slows them
    entries   log entries, counted once
    log       bytes written to the log of one node, on average
    flushes   flushes of a log

The last column is cpu divided by that of the row "dd", for the rows that count MiB.
"""

import functools
import json
import os
import shutil
import statistics
import subprocess
import sys
import time
from collections import Counter
from contextlib import ExitStack
from pathlib import Path

import feature_rows
from bench import all_applied
from compare import ROWS, RUNS, wait_until_idle
from copies import source_file
from cost import CLUSTER, NODES, count_by_perf, read_counters
from feature_rows import DFSCTL, NODE, Row, Turn, repeating, run
from workloads import write_archive

SCRATCH = CLUSTER / "scratch"
TOPS = {"dfsd": NODE / "mnt", "local": CLUSTER / "local"}
HAS_PERF = shutil.which("perf") is not None
COUNTS = ("cpu", "syscalls", "entries", "log", "flushes")

Figures = dict[str, float]


@functools.cache
def source_archive(files: int) -> Path:
    path = SCRATCH / f"tree.{files}.tar"
    write_archive(path, files)
    return path


def turn_of(name: str, size: int, side: str, number: int = 0) -> Turn:
    directory, unit = TOPS[side] / name, feature_rows.ROWS[name].unit
    variables = {
        "N": size,
        "TURN": number,
        "SIDE": side,
        "PWD": directory,
        "FILE": source_file(SCRATCH, size) if unit == "MiB" else "",
        "ARCHIVE": source_archive(size) if unit == "file" else "",
        "TREE": TOPS[side] / "shared",
        "SCRATCH": SCRATCH,
    }
    environment = os.environ | {key: str(value) for key, value in variables.items()}
    return Turn(directory, size, side == "local", environment)


def timed(row: Row, turn: Turn) -> float:
    with ExitStack() as stack:
        if row.background:
            stack.enter_context(repeating(row.background, turn))
        began = time.perf_counter()
        run(row.local if turn.is_local and row.local else row.work, turn)
        return 1000 * (time.perf_counter() - began)


def counted(row: Row, turn: Turn, with_perf: bool) -> tuple[float, Counter[str]]:
    """The milliseconds of the work, and its counts until all nodes have applied it."""
    counts: Counter[str] = Counter()
    before: Counter[str] = Counter()

    def begin() -> None:
        if row.trigger:
            row.trigger()
        before.update(read_counters())

    with ExitStack() as stack:
        if with_perf:
            stack.enter_context(count_by_perf(counts, begin))
        else:
            begin()
        milliseconds = timed(row, turn)
        all_applied()
    return milliseconds, counts + (read_counters() - before)


def settle() -> None:
    all_applied()
    subprocess.run(["sync", "-f", CLUSTER], check=True)
    wait_until_idle()


def snapshots() -> list[dict[str, str]]:
    listing = subprocess.check_output([*DFSCTL, "-j", "show", "snapshots"])
    return list(json.loads(listing)["snapshots"])


def drop_snapshots() -> None:
    """A snapshot would change the cost of later rows."""
    while remaining := snapshots():
        for snapshot in remaining:
            if snapshot["state"] == "ready":
                subprocess.check_output([*DFSCTL, "snapshot", "drop", snapshot["name"]])
        time.sleep(0.1)


def take_turns(name: str, size: int) -> Figures:
    row = feature_rows.ROWS[name]
    ours, local, counts = [], [], []
    for number in range(1 if row.trigger else RUNS):
        for side in reversed(TOPS) if number % 2 else TOPS:
            turn = turn_of(name, size, side, number)
            run(row.before, turn)
            settle()
            if turn.is_local:
                local.append(timed(row, turn))
            else:
                milliseconds, cost = counted(row, turn, HAS_PERF and number == 0)
                ours.append(milliseconds)
                counts.append(cost)
    figures = {
        "dfsd": statistics.median(ours),
        "local": statistics.median(local),
        "ratio": statistics.median(a / b for a, b in zip(ours, local, strict=True)),
    }
    if not row.background:
        for key in "cpu", "entries", "log bytes", "flushes":
            figures[key] = statistics.median(cost[key] for cost in counts) / size
        figures["log"] = figures.pop("log bytes") / len(NODES)
        if HAS_PERF:
            figures["syscalls"] = counts[0]["syscalls"] / size
    return figures


def measure(name: str, size: int) -> Figures:
    row = feature_rows.ROWS[name]
    with ExitStack() as stack:
        stack.callback(drop_snapshots)
        for side in TOPS:
            turn = turn_of(name, size, side)
            turn.directory.mkdir(parents=True)
            stack.callback(run, row.cleanup, turn)
            run(row.setup, turn)
        return take_turns(name, size)


def cell(value: float | None) -> str:
    if value is None:
        return f"{'-':>9}"
    return f"{value:9.{0 if value >= 100 or value == 0 else 2 if value >= 1 else 4}f}"


def main() -> None:
    if sys.argv[1:] not in (["small"], ["large"]):
        sys.exit("features: no such size: use small or large")
    for name in ROWS:
        if name not in feature_rows.ROWS:
            sys.exit(f"features: {name}: no such row: use {' '.join(feature_rows.ROWS)}")
    if RUNS <= 0:
        sys.exit("features: RUNS must be positive")
    if not HAS_PERF:
        print("perf(1) is not installed, so system calls are not counted")
    SCRATCH.mkdir()
    columns = ("dfsd", "local", "ratio", *COUNTS, "cpu/dd")
    print(f"{'':<28}{'ms a turn':>18}{'':9}{'for each unit of the input':^45}".rstrip())
    print(f"{'row':<15}{'input':>13}{''.join(f'{column:>9}' for column in columns)}", flush=True)
    cpu_of_dd, has_failed = 0.0, False
    for name, row in feature_rows.ROWS.items():
        if ROWS and name not in ROWS:
            continue
        size = row.small if sys.argv[1] == "small" else row.large
        try:
            figures = measure(name, size)
        except subprocess.CalledProcessError as error:
            reason = (error.stderr or f"exit status {error.returncode}").partition("\n")[0]
            cells, has_failed = f"  FAILED: {reason}", True
        else:
            if name == "dd":
                cpu_of_dd = figures["cpu"]
            if row.unit == "MiB" and cpu_of_dd:
                figures["cpu/dd"] = figures["cpu"] / cpu_of_dd
            cells = "".join(cell(figures.get(column)) for column in columns)
        print(f"{name:<15}{size:6} {row.unit:<6}{cells}", flush=True)
    sys.exit(has_failed)


if __name__ == "__main__":
    main()
