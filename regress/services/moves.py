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

import os
import re
import statistics
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from itertools import cycle, islice

from databases import (
    CONTAINED,
    DATABASES,
    MARIA,
    POSTGRES,
    UNITS,
    Database,
    check_rows,
    errors,
    first_row,
    installed,
    server,
)
from faults import SHORT
from machines import Machine, check, on_all

MOVES = int(os.environ.get("MOVES", "20"))
FAULTS = {
    "cut": Machine.cut_off,
    "freeze": Machine.frozen,
    "pause": Machine.paused_dfsd,
    "kill": Machine.killed,
}
# The faults and their seconds.  Most end soon after the lock has moved, while the old node still
# has pending changes.
SCHEDULE = (
    *(("cut", 20), ("freeze", 25), ("pause", 18), ("kill", 5), ("cut", 14)),
    *(("freeze", 16), ("pause", 28), ("cut", 120), ("kill", 20), ("freeze", 13)),
    *(("cut", 28), ("pause", 14), ("freeze", 60), ("cut", 17), ("kill", 35)),
    *(("pause", 40), ("cut", 12), ("freeze", 21), ("pause", 22), ("cut", 35)),
)
OUTAGE = 120


@contextmanager
def without_web_load(machines: list[Machine]) -> Iterator[None]:
    """Leaves the processors to the databases."""
    on_all(machines, lambda machine: machine.run("systemctl disable --now clients writer"))
    try:
        yield
    finally:
        on_all(machines, lambda machine: machine.run("systemctl enable --now clients writer"))


def move_by_hand(machines: list[Machine], database: Database, target: Machine) -> None:
    """Repeats the manual's planned move until the database runs on the target."""
    for _ in range(2 * len(machines)):
        holder = server(machines, database, time.monotonic())
        if holder is target:
            return
        print(f"moves: planned move of {database} from {holder}", flush=True)
        holder.run(f"systemctl restart {database}")
    check(False, f"{database}: planned moves do not reach {target}")


def wait_for_standbys(machines: list[Machine]) -> None:
    """Every node must run each database or wait for it, without help."""
    for machine in machines:
        machine.wait_for("dfsctl status")
        for database in DATABASES:
            machine.wait_for(f"systemctl is-active {database}")


def check_all(machines: list[Machine]) -> dict[Database, Machine]:
    """Waits until everything works again, checks the rows, and returns the servers."""
    wait_for_standbys(machines)
    since = time.monotonic()
    holders = {database: server(machines, database, since) for database in DATABASES}
    for database, holder in holders.items():
        check_rows(machines, database, holder)
    return holders


def move(machines: list[Machine], old: Machine, fault: str, seconds: int) -> dict[Database, float]:
    """Returns the time from the fault to the first row on another node, for those that moved."""
    start = time.monotonic()
    with FAULTS[fault](old):
        time.sleep(seconds)
    others = [machine for machine in machines if machine is not old]
    check_all(machines)
    firsts = {database: first_row(others, database, start) for database in DATABASES}
    return {database: when - start for database, when in firsts.items() if when}


def crash_and_check(machines: list[Machine]) -> None:
    """Some damage shows only in a recovery, or in a database's own check."""
    with ExitStack() as stack:
        for machine in machines:
            stack.enter_context(machine.killed())
    holders = check_all(machines)
    on_all(machines, lambda machine: machine.run("systemctl stop rows"))
    for database, holder in holders.items():
        holder.run(database.check)
        print(f"moves: {database}: {check_rows(machines, database, holder)} rows", flush=True)


def moves(machines: list[Machine]) -> None:
    """The node that runs all databases fails and returns, MOVES times."""
    delays: dict[Database, list[float]] = {database: [] for database in DATABASES}
    with without_web_load(machines), installed(machines, Database.unit):
        for machine in machines:
            machine.run(f"systemctl enable --now rows {UNITS}")
            check_all([machines[0]])
        for database in DATABASES:
            move_by_hand(machines, database, machines[1])
        for number, (fault, seconds) in enumerate(islice(cycle(SCHEDULE), MOVES), 1):
            # After a short fault, the databases can be on different nodes.
            old = server(machines, POSTGRES, time.monotonic())
            for database in DATABASES:
                move_by_hand(machines, database, old)
            print(f"moves: {time.strftime('%T')} {number}: {fault} {old}, {seconds} s", flush=True)
            moved = move(machines, old, fault, seconds)
            for database, delay in moved.items():
                delays[database].append(delay)
            text = ", ".join(f"{database} {delay:.1f} s" for database, delay in moved.items())
            print(f"moves: served again: {text}", flush=True)
        crash_and_check(machines)
    for database, times in delays.items():
        check(times, f"{database}: has never moved")
        figures = f"{min(times):.1f}, {statistics.median(times):.1f}, {max(times):.1f}"
        print(f"moves: {database}: {len(times)} moves; least, median, most: {figures} s")


def unit_without_lock(database: Database) -> str:
    return re.sub(r"/usr/sbin/dfsctl lock \S+ flock -F \S+", "env", database.unit())


def long_outage(machines: list[Machine]) -> None:
    """The switch fails for two minutes, and databases that run on one node get no error."""
    busy, quiet, _ = machines
    holders = {each: busy if each in (MARIA, CONTAINED) else quiet for each in DATABASES}
    with without_web_load(machines), installed(machines, unit_without_lock):
        start = time.time()
        for database, holder in holders.items():
            holder.run(f"systemctl start rows {database}")
            server(machines, database, 0)
        quiet.run("systemctl stop rows")
        known = {database: errors(holder, database) for database, holder in holders.items()}
        with ExitStack() as stack:
            for machine in machines:
                stack.enter_context(machine.cut_off())
            # Without "wait yes", calls that begin this late would fail at once.
            time.sleep(SHORT)
            quiet.run("systemctl start rows")
            time.sleep(OUTAGE - SHORT)
        since = time.monotonic()
        for database, holder in holders.items():
            server(machines, database, since)
            new = errors(holder, database)[len(known[database]) :]
            check(not new, f"{database}: {len(new)} errors: {new[:1]}")
            journal = holder.journal(f"--unit={database}", f"--since=@{start:.0f}")
            logged = re.findall(r"(?i).*(?:output error|read-only file|restart job).*", journal)
            check(not logged, f"{database}: {logged[:1]}")
            check_rows(machines, database, holder)
