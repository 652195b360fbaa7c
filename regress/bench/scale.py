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

"""scale.py: shows how the cost of an operation grows with the cluster and with the tree.

    scale.py fill TREES DIRECTORIES NAMES
        imports TREES trees, each of DIRECTORIES directories with NAMES empty files, into $CLUSTER
    scale.py row TITLE
        prints the cost of each operation in $CLUSTER, divided by that in $REFERENCE
    scale.py cold TITLE
        the same, with the metadata of $CLUSTER dropped from the page cache
    scale.py heading
        prints the names of the columns, and the costs in $CLUSTER in milliseconds

The speed of the machine drifts, so the clusters take turns.  One client on node 2 uses random
files in random directories.  A cost is the median time of an operation, except for "cpu": the
processor time of all daemons for one round of all operations, which includes their checkpoints.
Unless a row is cold, the metadata of all nodes is locked into memory: 270 bytes a file and node.
"""

import ctypes
import mmap
import os
import random
import statistics
import subprocess
import sys
import tarfile
import tempfile
import time
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path

from cost import CLUSTER, cpu_seconds, show_log

ROUNDS = 500
CHECKPOINT_LIMIT = 300
MCL_CURRENT = 1
DATA = b"d" * 1024
DATABASE = "db/meta/data.mdb"


def fill(trees: int, directories: int, names: int) -> None:
    dfsctl = [Path(os.environ["BIN"], "dfsctl"), "-s", CLUSTER / "n1" / "dfsd.sock"]
    with tempfile.TemporaryFile() as archive:
        for directory in range(directories):
            for name in range(names):
                archive.write(tarfile.TarInfo(f"{directory}/{name}").tobuf(tarfile.USTAR_FORMAT))
        archive.write(bytes(2 * tarfile.BLOCKSIZE))
        for tree in range(trees):
            archive.seek(0)
            subprocess.run([*dfsctl, "import", f"/{tree}"], stdin=archive, check=True)
    (CLUSTER / "shape").write_text(f"{trees} {directories} {names}")


def await_checkpoints(nodes: list[Path]) -> None:
    """Waits until each node has made a checkpoint of all that it has applied."""
    applied = {node: show_log(node)["applied"] for node in nodes}
    deadline = time.monotonic() + CHECKPOINT_LIMIT
    for node, index in applied.items():
        while (show_log(node)["checkpoint"] or 0) < index:
            if time.monotonic() > deadline:
                sys.exit(f"scale: {node}: no checkpoint within {CHECKPOINT_LIMIT} seconds")
            time.sleep(1)


def lock_metadata(nodes: list[Path]) -> list[mmap.mmap]:
    """Keeps the nodes' databases in the page cache while the returned maps exist."""
    maps = []
    for node in nodes:
        with (node / DATABASE).open("rb") as file:
            maps.append(mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ))
    if ctypes.CDLL(None, use_errno=True).mlockall(MCL_CURRENT):
        sys.exit(f"scale: mlockall: {os.strerror(ctypes.get_errno())}")
    return maps


def drop_metadata(nodes: list[Path]) -> None:
    """The pages that raftd has mapped stay in the cache."""
    for node in nodes:
        with (node / DATABASE).open("rb") as file:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def write(directory: int, name: str, flags: int) -> None:
    fd = os.open(name, os.O_WRONLY | flags, dir_fd=directory)
    os.write(fd, DATA)
    os.close(fd)


def operate(directory: int, names: list[str]) -> Iterator[str]:
    """Yields the name of each operation after it.  The same names exist again at the end."""
    os.stat(names[0], dir_fd=directory)
    yield "stat"
    os.close(os.open(names[1], os.O_RDONLY, dir_fd=directory))
    yield "open"
    write(directory, names[2], 0)
    yield "write"
    os.unlink(names[3], dir_fd=directory)
    yield "unlink"
    write(directory, f"{names[3]}.new", os.O_CREAT)
    yield "create"
    os.rename(f"{names[3]}.new", names[3], src_dir_fd=directory, dst_dir_fd=directory)
    yield "rename"


class Client:
    def __init__(self, cluster: Path) -> None:
        self.mount = cluster / "n2" / "mnt"
        self.nodes = sorted(cluster.glob("n[0-9]"))
        self.trees, self.directories, self.names = map(int, (cluster / "shape").read_text().split())
        # Unseeded: the kernel would have cached the files that an earlier row has used.
        self.source = random.Random()
        self.seconds: dict[str, list[float]] = defaultdict(list)

    def run_round(self) -> None:
        choose = self.source.randrange
        path = self.mount / str(choose(self.trees)) / str(choose(self.directories))
        names = [str(name) for name in self.source.sample(range(self.names), 4)]
        directory = os.open(path, os.O_RDONLY)
        began = time.perf_counter()
        for operation in operate(directory, names):
            ended = time.perf_counter()
            self.seconds[operation].append(ended - began)
            began = ended
        os.close(directory)

    def costs(self, cpu_before: float) -> dict[str, float]:
        medians = {name: statistics.median(times) for name, times in self.seconds.items()}
        return medians | {"cpu": (cpu_seconds(self.nodes) - cpu_before) / ROUNDS}


def measure(*clusters: Path, is_first_cold: bool = False) -> list[dict[str, float]]:
    clients = [Client(cluster) for cluster in clusters]
    nodes = [node for client in clients for node in client.nodes]
    await_checkpoints(nodes)
    cold = clients[0].nodes if is_first_cold else []
    _maps = lock_metadata([node for node in nodes if node not in cold])
    drop_metadata(cold)
    cpu_before = {client: cpu_seconds(client.nodes) for client in clients}
    for client in ROUNDS * clients:
        client.run_round()
    await_checkpoints(nodes)
    return [client.costs(cpu_before[client]) for client in clients]


def report(title: str, values: list[float]) -> None:
    print(f"{title:<24}{''.join(f'{value:7.2f}' for value in values)}", flush=True)


def main() -> None:
    match sys.argv[1:]:
        case ["fill", trees, directories, names]:
            fill(int(trees), int(directories), int(names))
        case ["row" | "cold" as kind, title]:
            clusters = CLUSTER, Path(os.environ["REFERENCE"])
            costs, reference = measure(*clusters, is_first_cold=kind == "cold")
            report(title, [costs[name] / reference[name] for name in costs])
        case ["heading"]:
            (costs,) = measure(CLUSTER)
            print(f"{'':<24}{''.join(f'{name:>7}' for name in costs)}")
            report("reference, in ms", [1000 * seconds for seconds in costs.values()])
        case _:
            sys.exit("usage: scale.py fill trees directories names | row|cold title | heading")


if __name__ == "__main__":
    main()
