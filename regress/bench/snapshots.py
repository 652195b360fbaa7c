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
"""snapshots.py snapshots FILE: measures snapshots, export and import on a follower of the cluster
in $CLUSTER.  The figures are added to the file."""

import os
import random
import shlex
import statistics
import subprocess
import time
from collections.abc import Callable

from bench import BLOCK, CLUSTER, FULL, MOUNTS, all_applied, ask, figure

NODE = 2 if ask(1, "status")["role"] == "leader" else 1
MOUNT = MOUNTS[NODE - 1]
DFSCTL = shlex.join([f"{os.environ['BIN']}/dfsctl", "-s", f"{CLUSTER}/n{NODE}/dfsd.sock"])
LOCAL = f"{CLUSTER}/local"


def shell(command: str) -> float:
    """Runs a command, and returns its seconds."""
    start = time.perf_counter()
    subprocess.run(["bash", "-eo", "pipefail", "-c", command], stdout=subprocess.DEVNULL, check=True)
    return time.perf_counter() - start


def peak_memory(command: str) -> float:
    """Runs a command, and returns its largest resident size in MiB."""
    peak = 0
    with subprocess.Popen(f"exec {command}", shell=True) as child:
        while child.poll() is None:
            with open(f"/proc/{child.pid}/status") as status:
                peak = max([peak, *(int(line.split()[1]) for line in status if "VmHWM" in line)])
            time.sleep(0.02)
    if child.returncode:
        raise SystemExit(f"failed: {command}")
    return peak / 1024


def settle() -> None:
    all_applied()
    os.sync()


def ratio(rounds: int, ours: str, theirs: str) -> float:
    """The median speed of one command over that of another, in alternating order.  In both, {}
    stands for the number of the round."""
    times: dict[str, list[float]] = {ours: [], theirs: []}
    for number in range(rounds):
        for command in [ours, theirs][::-1 if number % 2 else 1]:
            settle()
            times[command].append(shell(command.format(number)))
    return statistics.median(times[theirs]) / statistics.median(times[ours])


def make_tree(name: str, files: int, size: Callable[[], int]) -> None:
    """Makes a local tree with 100 files in each directory, and its archive."""
    for number in range(files):
        if number % 100 == 0:
            os.makedirs(f"{LOCAL}/{name}/{number // 100}")
        with open(f"{LOCAL}/{name}/{number // 100}/{number}", "wb") as file:
            whole, rest = divmod(size(), len(BLOCK))
            file.writelines([BLOCK] * whole + [BLOCK[:rest]])
    shell(f"tar -cf {LOCAL}/{name}.tar -C {LOCAL}/{name} .")


def export(name: str, what: str) -> None:
    """Compares with tar, with warm caches.  Both write to a pipe, because GNU tar reads no data if
    it writes to /dev/null."""
    ours, theirs = f"{DFSCTL} export /{name} | cat", f"tar -c -C {LOCAL}/{name} . | cat"
    figure(f"export of {what}, against tar", ratio(15, ours, theirs), "times", ">=0.7")


def archives() -> None:
    rng = random.Random(1)
    make_tree("mixed", 5000, lambda: int(2 ** rng.uniform(7, 17)))
    make_tree("large", 4, lambda: 64 << 20)
    make_tree("small", 10000, lambda: 200)
    for name, what in ("mixed", "5000 mixed files"), ("large", "4 large files"):
        ours = f"{DFSCTL} import /{name}{{}} <{LOCAL}/{name}.tar"
        theirs = f"cd {MOUNT}; mkdir tar-{name}{{0}}; tar -C tar-{name}{{0}} -xf {LOCAL}/{name}.tar"
        figure(f"import of {what}, against tar", ratio(3, ours, theirs), "times", ">=1")
        os.rename(f"{MOUNT}/{name}0", f"{MOUNT}/{name}")
        export(name, what)
    shell(f"{DFSCTL} import /small <{LOCAL}/small.tar")
    export("small", "10000 small files")


def many(files: int) -> None:
    """Imports and exports copies of the small tree, and takes snapshots."""
    # Each part lacks the two blocks that end an archive.
    part = f"tar -c -b 1 -C {LOCAL}/small --transform s,^.,$n, . | head -c -1024"
    parts = f"for n in $(seq {files // 10000}); do {part}; done"
    shell(f"({parts}; head -c 1024 /dev/zero) >{LOCAL}/many.tar")
    memory = peak_memory(f"{DFSCTL} import /many{files} <{LOCAL}/many.tar")
    figure(f"memory of import, {files} files", memory, "MiB", "<=64")
    memory = peak_memory(f"{DFSCTL} export /many{files} >/dev/null")
    figure(f"memory of export, {files} files", memory, "MiB", "<=64")
    seconds = [shell(f"{DFSCTL} snapshot take t{number}") for number in range(20)]
    figure(f"take with {files} files, slowest of 20", max(seconds) * 1000, "ms", "<=100")
    drop_all()


def drop_all() -> None:
    for snapshot in ask(NODE, "show", "snapshots")["snapshots"]:
        if snapshot["state"] == "ready":
            shell(f"{DFSCTL} snapshot drop {snapshot['name']}")
    while ask(NODE, "show", "snapshots")["snapshots"]:
        time.sleep(0.05)


def append(fd: int) -> float:
    start = time.perf_counter()
    os.write(fd, BLOCK[:4096])
    os.fsync(fd)
    return time.perf_counter() - start


def drop(log: int) -> None:
    """The longest synced append while a snapshot of deleted files is freed, and in as many appends
    afterwards."""
    shell(f"{DFSCTL} snapshot take old; cd {MOUNT}; rm -r mixed large small")
    settle()
    wait = f"while {DFSCTL} show snapshots | grep -q ^old; do sleep 0.2; done"
    during = []
    with subprocess.Popen(f"{DFSCTL} snapshot drop old >/dev/null; {wait}", shell=True) as child:
        while child.poll() is None:
            during.append(append(log))
    figure("longest append during a drop of 15000 files", max(during) * 1000, "ms", "<=20")
    figure("  the median", statistics.median(during) * 1000, "ms")
    settle()
    figure("  the longest without a drop", max(append(log) for _ in during) * 1000, "ms")


archives()
LOG = os.open(f"{MOUNT}/log", os.O_WRONLY | os.O_CREAT | os.O_APPEND)
drop(LOG)
many(100000)
if FULL:
    many(1000000)
