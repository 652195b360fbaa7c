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
"""Databases move between the nodes, or wait for the end of an outage."""

import json
import os
import re
import statistics
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from dataclasses import astuple, dataclass
from itertools import cycle, islice

from addresses import Watch, local_addresses, watching
from databases import (
    DATABASES,
    LMDB,
    MARIA,
    Client,
    Database,
    holders,
    inserting,
    installed,
    services,
)
from faults import SHORT, leader
from machines import Machine, check, on_all, wait_until
from manual import example
from servers import EXPECTED_CRASHES, crashes

MOVES = int(os.environ.get("MOVES", "30"))
OUTAGE = 120
ADDRESSES = {database.address for database in DATABASES}
# The default lease of a service.
LEASE = 3
# dfs-posix(7): Linux removes an address this long after the lease, if dfsd cannot.
ADDRESS_LIFETIME = 4


@contextmanager
def drained(machine: Machine) -> Iterator[None]:
    drain, undrain = example("dfsctl drain").replace("node2", machine.name).splitlines()
    try:
        machine.run(drain)
        yield
    finally:
        machine.run(undrain)


@dataclass(frozen=True)
class Fault:
    name: str
    inflict: Callable[[Machine], AbstractContextManager[None]]
    # The services must stop in order, so none may count as failed.
    is_planned: bool = False
    # No process of dfsd can remove an address.
    disables_dfsd: bool = False


FAULTS = (
    Fault("drain", drained, is_planned=True),
    Fault("cut", Machine.cut_off),
    Fault("kill", Machine.killed),
    Fault("pause-dfsd", Machine.paused_dfsd, disables_dfsd=True),
    Fault("deaf", Machine.deaf),
    Fault("reboot", Machine.rebooting, is_planned=True),
    Fault("freeze", Machine.frozen, disables_dfsd=True),
    Fault("mute", Machine.mute),
    Fault("kill-dfsd", Machine.killed_dfsd, disables_dfsd=True),
    Fault("pause-raftd", Machine.paused_raftd),
)


@dataclass
class Times:
    """The seconds that one move of one database has taken."""

    # The longest time between two acknowledged rows.
    outage: float
    # The stop of the old unit, if the move has waited for that.
    stop: float
    # From the fault until systemd begins to start the new unit.
    until_start: float
    # From there to the first good check.
    start: float

    def __str__(self) -> str:
        return "outage {:.1f}, stop {:.1f}, until start {:.1f}, start {:.1f}".format(*astuple(self))


@contextmanager
def without_web_load(machines: list[Machine]) -> Iterator[None]:
    """Leaves the processors to the databases."""
    on_all(machines, lambda machine: machine.run("systemctl disable --now clients writer"))
    try:
        yield
    finally:
        on_all(machines, lambda machine: machine.run("systemctl enable --now clients writer"))


@contextmanager
def losing_volumes(machines: list[Machine]) -> Iterator[None]:
    """MariaDB aborts if a write fails, and LMDB gets SIGBUS from a mapping of a dead volume."""
    pattern = re.compile(r"mariadb\.service: .*status=6/ABRT|lmdb\.service: .*status=7/BUS")
    earlier = set(crashes(machines))
    yield
    EXPECTED_CRASHES.update(filter(pattern.search, set(crashes(machines)) - earlier))


def logged_at(machine: Machine, pattern: str, since: float) -> float:
    """Returns the time of the machine's first such message since then."""

    def find() -> float | None:
        for line in machine.journal(f"--since=@{since:.6f}", "--output=json").splitlines():
            entry = json.loads(line)
            if re.search(pattern, str(entry.get("MESSAGE"))):
                microseconds = entry.get(
                    "_SOURCE_REALTIME_TIMESTAMP", entry["__REALTIME_TIMESTAMP"]
                )
                return int(microseconds) / 1e6
        return None

    return wait_until(f"{machine}: the message {pattern!r}", find)


def measure(client: Client, fault: Fault, old: Machine, new: Machine, since: float) -> Times:
    database = client.database
    unit = f"{database.unit}.service"
    starting = logged_at(new, f"^Start(ing|ed) {unit}", since)
    running = logged_at(new, f"service {database}: running", starting)
    stop = 0.0
    if fault.is_planned:
        stopping = logged_at(old, f"^Stopping {unit}", since)
        stop = logged_at(old, f"^Stopped {unit}", since) - stopping
    return Times(client.outage(since), stop, starting - since, running - starting)


def check_all(machines: list[Machine], clients: list[Client]) -> dict[Database, Machine]:
    """Waits until everything works again without help, checks the rows, and returns the holders."""
    for client in clients:
        client.wait_for_row()
        client.check_rows()
    found = holders(machines, DATABASES)
    for machine in machines:
        for database in DATABASES:
            if found[database] is not machine:
                state = f"systemctl show --value -p ActiveState {database.unit}"
                machine.wait_for(f"{state} | grep -xE 'inactive|failed'")
    return found


def gather(machines: list[Machine], target: Machine, is_leader: bool) -> None:
    """Moves all databases to the target, and the leadership to it or away from it."""
    for database, holder in holders(machines, DATABASES).items():
        if holder is not target:
            target.run(f"dfsctl service move {database} {target}")
    if (leader(machines) is target) != is_leader:
        other = next(machine for machine in machines if machine is not target)
        target.wait_for(f"dfsctl transfer {target if is_leader else other}")
    holders(machines, DATABASES)


def failures(machine: Machine) -> int:
    return sum(service["failures"] for service in services(machine).values())


def check_addresses(watch: Watch, disabled: Machine | None = None, at: float = 0) -> float:
    """No two machines may have shared an address.  A machine whose dfsd was disabled at the time
    `at` may keep one for as long as the manual says.  Returns the longest overlap."""
    longest = 0.0
    for old, new in watch.overlaps():
        overlap = min(old.last, new.last) - new.first
        text = f"{old.address}: on {old.machine} and {new.machine} for {overlap:.2f} s"
        check(old.machine is disabled, text)
        late = old.last - at
        check(late <= LEASE + ADDRESS_LIFETIME, f"{text}, until {late:.2f} s after the fault")
        longest = max(longest, overlap)
    return longest


def move(
    machines: list[Machine], clients: list[Client], watch: Watch, fault: Fault, old: Machine
) -> dict[Database, Times]:
    """The fault lasts until all databases serve their clients from other machines."""
    others = [machine for machine in machines if machine is not old]
    for client in clients:
        client.wait_for_row()
    failures_before = failures(old)
    start = time.time()
    with losing_volumes([] if fault.is_planned else [old]):
        with fault.inflict(old):
            inflicted = time.time()
            successors = holders(others, DATABASES)
            for client in clients:
                client.wait_for_row()
        check_all(machines, clients)
    if fault.is_planned:
        check(failures(others[0]) == failures_before, f"{fault.name}: {services(others[0])}")
    overlap = check_addresses(watch, old if fault.disables_dfsd else None, inflicted)
    if overlap:
        print(f"moves:   two machines had one address for {overlap:.1f} s", flush=True)
    for database, new in successors.items():
        recent = (it for it in watch.tenures if it.last > start)
        seen = {it.machine for it in recent if it.address == database.address}
        check(new in seen, f"{database}: its address was not seen on {new}")
    return {c.database: measure(c, fault, old, successors[c.database], start) for c in clients}


@contextmanager
def on_each(
    machines: list[Machine], inflict: Callable[[Machine], AbstractContextManager[None]]
) -> Iterator[None]:
    with ExitStack() as stack:
        for machine in machines:
            stack.enter_context(inflict(machine))
        yield


def fail_all(machines: list[Machine], clients: list[Client]) -> None:
    """The switch fails until all services have ended, and later all machines die.  Some damage
    shows only in such a recovery."""

    def are_removed() -> bool:
        return all(ADDRESSES.isdisjoint(local_addresses(machine)) for machine in machines)

    with losing_volumes(machines):
        with on_each(machines, Machine.cut_off):
            wait_until("the removal of all addresses", are_removed)
        check_all(machines, clients)
    with on_each(machines, Machine.killed):
        pass
    check_all(machines, clients)


def summarize(results: dict[tuple[str, Database], list[Times]]) -> None:
    print("moves: seconds as median/most: outage, stop, until start, start")
    for (fault, database), times in results.items():
        columns = zip(*map(astuple, times), strict=True)
        figures = "".join(f"{statistics.median(it):7.1f}/{max(it):<4.1f}" for it in columns)
        print(f"moves: {fault:12}{database!s:6}{figures}")


def moves(machines: list[Machine]) -> None:
    """The node that runs all databases fails and returns, MOVES times."""
    results = defaultdict(list)
    clients = [Client(database) for database in DATABASES]
    with without_web_load(machines), installed(machines), watching(machines, ADDRESSES) as watch:
        with inserting(clients):
            for number, fault in enumerate(islice(cycle(FAULTS), MOVES)):
                # Each fault hits a leader and a follower in turn.
                is_leader = (number + number // len(FAULTS)) % 2 == 1
                old = machines[number % len(machines)]
                gather(machines, old, is_leader)
                check_addresses(watch)
                role = "leader" if is_leader else "follower"
                title = f"{number + 1}: {fault.name} {old}, {role}; load {os.getloadavg()[0]:.1f}"
                print(f"moves: {time.strftime('%T')} {title}", flush=True)
                for database, times in move(machines, clients, watch, fault, old).items():
                    print(f"moves:   {database}: {times} s", flush=True)
                    results[fault.name, database].append(times)
            summarize(results)
            fail_all(machines, clients)
            check_addresses(watch)
        found = holders(machines, DATABASES)
        for client in clients:
            found[client.database].run(client.database.verify)
            print(f"moves: {client.database}: {client.check_rows()} rows", flush=True)


def with_long_lease(block: str) -> str:
    """A check would fail while the database waits for its volume."""
    return re.sub(r"check .*", "lease 600", block)


def long_outage(machines: list[Machine]) -> None:
    """The switch fails for two minutes, and services with a longer lease get no error."""
    with without_web_load(machines), installed(machines, edit=with_long_lease):
        found = holders(machines, DATABASES)
        clients = [Client(database, inside=holder) for database, holder in found.items()]
        early = [client for client in clients if client.database in (MARIA, LMDB)]
        late = [client for client in clients if client not in early]
        with inserting(late):
            pass
        with inserting(early), ExitStack() as stack:
            start = time.time()
            known = {client: len(client.errors()) for client in clients}
            with on_each(machines, Machine.cut_off):
                # Without "wait yes", calls that begin this late would fail at once.
                time.sleep(SHORT)
                for client in late:
                    stack.enter_context(client.inserting())
                time.sleep(OUTAGE - SHORT)
            check(check_all(machines, clients) == found, "a service has moved")
        for client in clients:
            database = client.database
            new = client.errors()[known[client] :]
            check(not new, f"{database}: {len(new)} errors: {new[:1]}")
            journal = found[database].journal(f"--unit={database.unit}", f"--since=@{start:.6f}")
            logged = re.findall(r"(?i).*(?:output error|read-only file|stopping|start).*", journal)
            check(not logged, f"{database}: {logged[:1]}")
