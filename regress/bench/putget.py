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

"""putget.py files FILE: compares dfsctl put and get with the same work through a mount, in
alternation, on a follower of the cluster in $CLUSTER, and times a hook.  The figures are added
to the file."""

import os
import statistics
import subprocess
import time
from collections.abc import Callable

from bench import BLOCK, CLUSTER, FULL, MIB, MOUNTS, all_applied, ask, figure, put

NODE = 2 if ask(1, "status")["role"] == "leader" else 1
MOUNT = MOUNTS[NODE - 1]
DFSCTL = [f"{os.environ['BIN']}/dfsctl", "-s", f"{CLUSTER}/n{NODE}/dfsd.sock"]
LARGE_MIB = 2048 if FULL else 256
SOURCE = f"{CLUSTER}/source"


def run(*words: str) -> None:
    """Runs a program with its output discarded."""
    discard = [(os.POSIX_SPAWN_OPEN, 1, os.devnull, os.O_WRONLY, 0)]
    if os.waitpid(os.posix_spawnp(words[0], words, os.environ, file_actions=discard), 0)[1]:
        raise SystemExit(f"failed: {words}")


def medians(rounds: int, works: list[Callable[[], None]], prepare: Callable[[], None]) -> list[float]:
    """The median seconds of each work.  The order is reversed in every second round."""
    times: list[list[float]] = [[] for _ in works]
    for number in range(rounds):
        for work, seconds in list(zip(works, times))[::-1 if number % 2 else 1]:
            prepare()
            start = time.perf_counter()
            work()
            seconds.append(time.perf_counter() - start)
    return [statistics.median(seconds) for seconds in times]


def small() -> None:
    def by_mount() -> None:
        put(f"{MOUNT}/small.new", BLOCK[:4096])
        os.rename(f"{MOUNT}/small.new", f"{MOUNT}/small")

    def by_program() -> None:
        run("dd", f"if={SOURCE}", f"of={MOUNT}/small.new", "conv=fsync", "status=none")
        os.rename(f"{MOUNT}/small.new", f"{MOUNT}/small")

    put(SOURCE, BLOCK[:4096], os.O_TRUNC)
    works = [lambda: run(*DFSCTL, "put", "/small", SOURCE), by_mount, by_program]
    ours, calls, program = medians(300, works, lambda: None)
    figure("put of 4 KiB, with the start of dfsctl", ours * 1000, "ms")
    figure("  against create, fsync and rename", ours / calls, "times", "<=1.5")
    figure("  against dd conv=fsync and rename", ours / program, "times")


def settle() -> None:
    """Starts a measurement with nothing left to write, and nothing of the file cached."""
    all_applied()
    os.sync()
    cached = [f"{top}/{name}" for top, _, names in os.walk(f"{CLUSTER}/n{NODE}/db/data") for name in names]
    for path in [*cached, f"{MOUNT}/large"]:
        subprocess.run(["dd", f"if={path}", "iflag=nocache", "count=0"], capture_output=True, check=False)


def peak_memory(*words: str) -> float:
    """The largest resident size of a dfsctl, in MiB.  That of rusage would include this process."""
    peak = 0
    with subprocess.Popen([*DFSCTL, *words], stdout=subprocess.DEVNULL) as child:
        while child.poll() is None:
            with open(f"/proc/{child.pid}/status") as status:
                peak = max([peak, *(int(line.split()[1]) for line in status if "VmHWM" in line)])
            time.sleep(0.005)
    return peak * 1024 / MIB


def large() -> None:
    def by_mount() -> None:
        run("dd", f"if={SOURCE}", f"of={MOUNT}/large.new", "bs=1M", "conv=fsync", "status=none")
        os.rename(f"{MOUNT}/large.new", f"{MOUNT}/large")

    with open(SOURCE, "wb") as source:
        source.writelines([BLOCK] * LARGE_MIB)
    writes = [lambda: run(*DFSCTL, "put", "/large", SOURCE), by_mount]
    reads = [lambda: run(*DFSCTL, "get", "/large"),
             lambda: run("dd", f"if={MOUNT}/large", "bs=1M", "status=none")]
    for name, works in ("put", writes), ("get", reads):
        ours, mount = medians(6, works, settle)
        figure(f"{name} of {LARGE_MIB} MiB", LARGE_MIB / ours, "MiB/s")
        figure("  against dd through the mount", mount / ours, "times", ">=0.7")
    figure("memory of dfsctl put", peak_memory("put", "/large", SOURCE), "MiB", "<=16")
    figure("memory of dfsctl get", peak_memory("get", "/large"), "MiB", "<=16")


def hook() -> None:
    """The time from the start of a put until a hook with a delay of 1 s runs on another node."""
    other, fifo = NODE % len(MOUNTS) + 1, f"{CLUSTER}/ran"
    os.mkfifo(fifo)
    with open(f"{CLUSTER}/n{other}/conf", "a") as conf:
        conf.write(f'hook bench {{\non change /small\nrun "echo >{fifo}"\nuser root\n}}\n')
    run(DFSCTL[0], "-s", f"{CLUSTER}/n{other}/dfsd.sock", "reload")
    with open(fifo, "r+b", buffering=0) as ran:
        ran.read(1)
        seconds = []
        for _ in range(10):
            start = time.perf_counter()
            run(*DFSCTL, "put", "/small", os.devnull)
            ran.read(1)
            seconds.append(time.perf_counter() - start)
    figure("hook: longest wait beyond its delay", max(seconds) - 1, "s", "<=0.5")


small()
large()
hook()
