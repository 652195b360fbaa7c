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
"""Watches which machines have the addresses of the services."""

import re
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from itertools import combinations
from pathlib import Path

from machines import Machine

# Seconds between two readings.
INTERVAL = 0.02


@dataclass
class Tenure:
    """The first and the last time at which a machine was seen with an address."""

    address: str
    machine: Machine
    first: float
    last: float


def local_addresses(machine: Machine) -> set[str]:
    """Asks the kernel, which answers on an address even if all processes are frozen."""
    try:
        routes = Path(f"/proc/{machine.init}/net/fib_trie").read_text()
    except OSError:
        return set()
    return set(re.findall(r"(\S+)\n +/32 host LOCAL", routes))


class Watch:
    def __init__(self, machines: list[Machine], addresses: set[str]) -> None:
        self.machines = machines
        self.addresses = addresses
        self.tenures: list[Tenure] = []
        self.examined = 0.0
        self.must_end = threading.Event()

    def follow(self) -> None:
        current: dict[tuple[str, Machine], Tenure] = {}
        while not self.must_end.wait(INTERVAL):
            for machine in self.machines:
                # A tenure is never longer than the truth, however late this thread runs.
                before = time.time()
                present = local_addresses(machine)
                after = time.time()
                for address in self.addresses:
                    if address not in present:
                        current.pop((address, machine), None)
                    elif tenure := current.get((address, machine)):
                        tenure.last = before
                    else:
                        current[address, machine] = Tenure(address, machine, after, after)
                        self.tenures.append(current[address, machine])

    def overlaps(self) -> list[tuple[Tenure, Tenure]]:
        """Returns the pairs that have shared an address since the last call, the earlier first."""
        since, self.examined = self.examined, time.time()
        recent = [tenure for tenure in self.tenures if tenure.last > since]
        return [
            (old, new)
            for old, new in combinations(recent, 2)
            if old.address == new.address and new.first < old.last
        ]


@contextmanager
def watching(machines: list[Machine], addresses: set[str]) -> Iterator[Watch]:
    watch = Watch(machines, addresses)
    thread = threading.Thread(target=watch.follow)
    thread.start()
    try:
        yield watch
    finally:
        watch.must_end.set()
        thread.join()
