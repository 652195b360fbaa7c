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

"""compare.py DIRECTORY: runs the same workloads on dfsd and on the file systems that "systems" has
mounted below the directory, and prints their rates and ratios.

    ROWS      the rows to measure (all): the keys in workloads.py, and "tree"
    RUNS      the number of runs, of which the median counts (3)
    DURATION  the seconds of one run of a workload (5)
    FILES     the size of the tree (3000)

The systems take turns within each run, so that a change in the machine's speed affects all.
"""

import itertools
import multiprocessing
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Iterator
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path
from threading import Barrier

from workloads import WORKLOADS, Worker, Workload, store, write_archive

ROWS = os.environ.get("ROWS", "").split() or [*WORKLOADS, "tree"]
RUNS = int(os.environ.get("RUNS", "3"))
DURATION = float(os.environ.get("DURATION", "5"))
FILES = int(os.environ.get("FILES", "3000"))

SYSTEMS = ("dfsd", "moosefs", "glusterfs")
# Seconds for attribute caches to expire and for background writes to end.
PAUSE = 2
# The target for reads: dfsd's rate divided by that of bindfs.
BINDFS_TARGET = 1.5

# The title of a row and its target.
Row = tuple[str, float]
UNTAR: Row = ("files unpacked by tar", 2.5)
REMOVE: Row = ("files removed by rm -rf", 0.7)


def mounts_of(system: str, directory: Path) -> list[Path]:
    if system == "dfsd":
        return [Path(os.environ["CLUSTER"], f"n{node}", "mnt") for node in (1, 2, 3)]
    return [directory / f"{system}.{node}" for node in (1, 2, 3)]


def run_worker(worker: Worker, top: Path, number: int, start: Barrier) -> tuple[int, float]:
    """Returns the operations, and their seconds including the last close, which may flush."""
    start.wait(timeout=60)
    began, count = time.monotonic(), 0
    operations = worker(top, number)
    for _ in operations:
        count += 1
        if time.monotonic() - began >= DURATION:
            break
    operations.close()
    return count, time.monotonic() - began


def prepare(workload: Workload, mounts: list[Path]) -> list[Path]:
    """Creates the workload's files in a new directory, and returns that on each mount."""
    name = Path(tempfile.mkdtemp(dir=mounts[0])).name
    tops = [mount / name for mount in mounts]
    for below in ("tmp", "new"):
        (tops[0] / below).mkdir()
    for number in range(workload.files):
        store(tops[0] / "new" / str(number), workload.size, sync=True)
    # Warm the caches, or the first reads would weigh more on a slower system.
    for top, number in itertools.product(tops, range(workload.files)):
        (top / "new" / str(number)).read_bytes()
    time.sleep(PAUSE)
    return tops


def run_workers(workload: Workload, tops: list[Path]) -> list[tuple[int, float]]:
    """Returns the operations and the seconds of each worker that counts."""
    jobs = [(workload.worker, tops[mount]) for mount in workload.mounts]
    if workload.background:
        jobs.append((workload.background, tops[0]))
    with multiprocessing.Manager() as manager, ProcessPoolExecutor(len(jobs)) as pool:
        start = manager.Barrier(len(jobs))
        running = [pool.submit(run_worker, *job, n, start) for n, job in enumerate(jobs)]
        return [job.result() for job in running][: len(workload.mounts)]


def measure(workload: Workload, mounts: list[Path]) -> float:
    """Returns the operations per second of all workers."""
    tops = prepare(workload, mounts)
    results = run_workers(workload, tops)
    if workload.count:
        time.sleep(PAUSE)
        done = sum(count for count, _ in results)
        if lost := done - workload.count(tops[0] / "new" / "0"):
            print(f"{tops[0]}: {workload.title}: {lost} of {done} updates lost", flush=True)
    return sum(count / seconds for count, seconds in results)


def measure_tree(archive: Path, mount: Path) -> Iterator[tuple[Row, float]]:
    top = Path(tempfile.mkdtemp(dir=mount))
    for row, command in (UNTAR, ["tar", "-xf", archive, "-C", top]), (REMOVE, ["rm", "-rf", top]):
        time.sleep(PAUSE)
        began = time.monotonic()
        subprocess.run(command, check=True)
        yield row, FILES / (time.monotonic() - began)


def report(row: Row, rates: dict[str, list[float]]) -> None:
    """Prints the median rates, and the median of the ratios within a run."""
    title, target = row
    medians = "".join(f"{statistics.median(rates[system]):10.0f}" for system in SYSTEMS)
    best = list(map(max, rates["moosefs"], rates["glusterfs"]))
    print(f"{title:<32}{medians}{verdict(rates['dfsd'], best, target)}", flush=True)
    if "bindfs" in rates:
        title = f"  against bindfs ({statistics.median(rates['bindfs']):.0f})"
        print(f"{title:<62}{verdict(rates['dfsd'], rates['bindfs'], BINDFS_TARGET)}", flush=True)


def verdict(ours: list[float], theirs: list[float], target: float) -> str:
    ratio = statistics.median(a / b for a, b in zip(ours, theirs, strict=True))
    return f"{ratio:7.2f}{target:7.1f} {'PASS' if ratio >= target else 'MISS'}"


def compare(name: str, directory: Path) -> None:
    systems = [*SYSTEMS, "bindfs"] if name == "serve" else list(SYSTEMS)
    rates: dict[Row, dict[str, list[float]]] = defaultdict(lambda: defaultdict(list))
    archive = directory / "tree.tar"
    if name == "tree":
        write_archive(archive, FILES)
    for run in range(RUNS):
        first = run % len(systems)
        for system in systems[first:] + systems[:first]:
            mounts = mounts_of(system, directory)
            if name == "tree":
                for row, rate in measure_tree(archive, mounts[1]):
                    rates[row][system].append(rate)
            else:
                workload = WORKLOADS[name]
                rates[workload.title, workload.target][system].append(measure(workload, mounts))
    for row, of_row in rates.items():
        report(row, of_row)


def main() -> None:
    for name in ROWS:
        if name not in WORKLOADS and name != "tree":
            sys.exit(f"compare: {name}: no such row: use {' '.join(WORKLOADS)} or tree")
    if min(RUNS, DURATION, FILES) <= 0:
        sys.exit("compare: RUNS, DURATION and FILES must be positive")
    print(f"{'per second':<32}{''.join(f'{system:>10}' for system in SYSTEMS)}  ratio target")
    for name in ROWS:
        compare(name, Path(sys.argv[1]))


if __name__ == "__main__":
    main()
