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
"""PostgreSQL stays on a node that is fenced, because another job there loses a lock.

A backend writes the pages that it evicts, and the checkpointer syncs them through a descriptor of
its own.  Unless that fsync reports a discarded write, the server never replays it from its log."""

import re
import shlex
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from databases import PG_BIN
from image import Failure
from machines import Machine, check
from moves import without_web_load
from sessions import Session, session

CUTS = 10
ROWS = 1000
PAGE = 8192
DIRECTORY = "/dfs/bystander"
DATA = f"{DIRECTORY}/data"
LOCK = f"{DIRECTORY}/job.lock"
PSQL = "psql -XqAt -h 127.0.0.1 -U postgres"
# Only the query writes during a cut.  A failed write of the log would force a recovery, which hides
# a lost page, and the background writer would leave nothing to evict.
SETTINGS = """shared_buffers=2MB
autovacuum=off
bgwriter_lru_maxpages=0
checkpoint_timeout=1h
wal_level=minimal
max_wal_senders=0
"""
UNIT = f"""[Unit]
StartLimitIntervalSec=0
[Service]
User=postgres
ExecStart={PG_BIN}/postgres -D {DATA}
KillSignal=SIGINT
KillMode=mixed
LimitCORE=0
Restart=always
RestartSec=1
"""
# The table ballast has three times the size of the buffers.
SCHEMA = f"""CREATE EXTENSION pg_buffercache;
CREATE TABLE counters (id int PRIMARY KEY, updates int);
INSERT INTO counters SELECT generate_series(1, {ROWS}), 0;
CREATE TABLE ballast (id int PRIMARY KEY, filler char(1000));
INSERT INTO ballast SELECT generate_series(1, 5400), '';
VACUUM FREEZE ANALYZE;
CHECKPOINT;
"""
# A sequential scan would use a small ring of buffers, and evict nothing else.
INDEX_SCANS = "SET enable_seqscan=off; SET enable_sort=off; SET jit=off;"
SCAN = "BEGIN; DECLARE scan CURSOR FOR SELECT * FROM ballast ORDER BY id; MOVE 1 IN scan;"
DIRTY_PAGES = (
    "SELECT count(*) FROM pg_buffercache "
    "WHERE isdirty AND relfilenode = pg_relation_filenode('counters');"
)


def sql(machine: Machine, statements: str) -> str:
    return machine.run(f"{PSQL} -v ON_ERROR_STOP=1", statements)


def wait_for_sql(machine: Machine, statement: str) -> None:
    machine.wait_for(f"{PSQL} -c {shlex.quote(statement)}")


def number_from(client: Session, statements: str) -> int:
    """Runs statements of which only the last prints anything.  None may fail."""
    answer = client.ask(statements)
    check(answer.isdigit(), f"{statements}: {answer}")
    return int(answer)


def remove(machine: Machine) -> None:
    machine.run(f"systemctl stop bystander && rm -r {DIRECTORY}")


@contextmanager
def running_server(machine: Machine) -> Iterator[None]:
    machine.write("/etc/systemd/system/bystander.service", UNIT)
    machine.run(f"systemctl daemon-reload && install -d -o postgres {DIRECTORY} && touch {LOCK}")
    try:
        options = "--data-checksums --no-sync --wal-segsize=1 -A trust"
        machine.run(f"runuser -u postgres -- {PG_BIN}/initdb {options} {DATA}")
        machine.run(f"cat >>{DATA}/postgresql.conf && systemctl start bystander", SETTINGS)
        wait_for_sql(machine, "SELECT")
        sql(machine, SCHEMA)
        yield
    except Failure:
        # The first failure is the one to report.
        with suppress(Failure):
            remove(machine)
        raise
    remove(machine)


def bytes_written(machine: Machine, pid: int) -> int:
    """Returns what write(2) has accepted from a process, or 0 if that has ended."""
    found = re.search(r"wchar: (\d+)", machine.attempt(f"cat /proc/{pid}/io").stdout)
    return int(found[1]) if found else 0


def update_and_cut(machine: Machine, rival: Machine, client: Session) -> int:
    """Commits an update, and returns the number of pages that were evicted during the cut."""
    backend = number_from(client, f"{INDEX_SCANS} SELECT pg_backend_pid();")
    # This opens and caches the files that the scan needs, since a cut node cannot.
    number_from(client, f"{SCAN} MOVE ALL IN scan; COMMIT; {DIRTY_PAGES}")
    with session(machine, f"flock -F {LOCK} cat") as job:
        check(job.ask("locked") == "locked", "the job has not got its lock")
        update = "UPDATE counters SET updates = updates + 1;"
        dirty = number_from(client, f"{update} {SCAN} {DIRTY_PAGES}")
        check(dirty, "the committed update is not in the buffers")
        before = bytes_written(machine, backend)
        with machine.cut_off():
            client.send("MOVE ALL IN scan; COMMIT; SELECT 'scanned';")
            rival.run(f"flock {LOCK} true")
            evicted = max(bytes_written(machine, backend) - before, 0) // PAGE
        # This waits for the end of the fence, which would fail a checkpoint for its own writes.
        machine.wait_for(f"echo | dd of={DIRECTORY}/probe conv=fsync")
    # The query may have failed.
    client.receive()
    return evicted


def check_counters(machine: Machine, updates: int) -> None:
    """Restarts the server, so that the rows come from its files."""
    machine.run("systemctl restart bystander")
    wait_for_sql(machine, "SELECT")
    rows = sql(machine, "SELECT id, updates FROM counters;").split()
    lost = {f"{key}|{updates}" for key in range(1, ROWS + 1)}.difference(rows)
    check(not lost, f"cut {updates}: {len(lost)} of {ROWS} committed updates are lost")
    check(len(rows) == ROWS, f"cut {updates}: {len(rows)} rows instead of {ROWS}")


def bystander(machines: list[Machine]) -> None:
    """The node of the server is cut off CUTS times, until another node has the job's lock."""
    machine, *rivals = machines
    with without_web_load(machines), running_server(machine):
        for number in range(1, CUTS + 1):
            since = f"--since=@{time.time():.6f}"
            with session(machine, PSQL) as client:
                evicted = update_and_cut(machine, rivals[number % 2], client)
                # In every other cut, the descriptor that wrote is closed before the fsync.
                if number % 2:
                    client.end()
                wait_for_sql(machine, "CHECKPOINT")
            panics = machine.journal("--unit=bystander", since).count("PANIC:")
            print(f"bystander: cut {number}: {evicted} pages evicted, {panics} PANIC", flush=True)
            check_counters(machine, number)
            # A PANIC during the cut ends the backend, and its count with it.
            check(evicted or panics, f"cut {number}: no page was evicted")
        machine.run(f"{PG_BIN}/pg_amcheck -U postgres --install-missing --heapallindexed postgres")
        machine.run("systemctl stop bystander")
        rivals[0].run(f"{PG_BIN}/pg_checksums --check {DATA}")
