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
"""twins.py twins FILE: measures creates and appends with 64 snapshots against none.

The speed of the machine drifts by more than the difference.  So the clusters in $CLUSTER and $TWIN
take turns with each operation, and with having the snapshots."""

import json
import os
import statistics
import subprocess
import time

from bench import BLOCK, CLUSTER, figure

ROUNDS, OPERATIONS, SNAPSHOTS = 4, 1000, 64


class Follower:
    """A follower of the cluster in a directory, with a file to append to."""

    def __init__(self, cluster: str) -> None:
        self.node = f"{cluster}/n1"
        if json.loads(self.dfsctl("-j", "status"))["role"] == "leader":
            self.node = f"{cluster}/n2"
        self.log = os.open(f"{self.node}/mnt/log", os.O_WRONLY | os.O_CREAT | os.O_APPEND)
        self.files = 0

    def dfsctl(self, *words: str) -> bytes:
        command = [f"{os.environ['BIN']}/dfsctl", "-s", f"{self.node}/dfsd.sock", *words]
        return subprocess.check_output(command)

    def append(self) -> None:
        os.write(self.log, BLOCK[:4096])
        os.fsync(self.log)

    def create(self) -> None:
        self.files += 1
        with open(f"{self.node}/mnt/{self.files}", "wb") as file:
            file.write(BLOCK[:1000])

    def take_all(self) -> None:
        """The file and the directory change after each snapshot, so each gets a version of both."""
        for number in range(SNAPSHOTS):
            self.dfsctl("snapshot", "take", f"s{number}")
            self.append()
            self.create()

    def drop_all(self) -> None:
        for number in range(SNAPSHOTS):
            self.dfsctl("snapshot", "drop", f"s{number}")
        while json.loads(self.dfsctl("-j", "show", "snapshots"))["snapshots"]:
            time.sleep(0.05)


def main() -> None:
    twins = [Follower(CLUSTER), Follower(os.environ["TWIN"])]
    speeds: dict[str, list[float]] = {"creates": [], "appends": []}
    for _ in range(ROUNDS):
        twins[0].take_all()
        for name, operation in ("creates", Follower.create), ("appends", Follower.append):
            seconds: list[list[float]] = [[], []]
            for turn in [0, 1] * OPERATIONS:
                start = time.perf_counter()
                operation(twins[turn])
                seconds[turn].append(time.perf_counter() - start)
            speeds[name].append(statistics.median(seconds[1]) / statistics.median(seconds[0]))
        twins[0].drop_all()
        twins.reverse()
    for name, ratios in speeds.items():
        speed = statistics.geometric_mean(ratios)
        figure(f"{name} with {SNAPSHOTS} snapshots, against none", speed, "times", ">=0.9")


main()
