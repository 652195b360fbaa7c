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
"""Sets up databases by the guide's recipe for a service that fails over, and checks their rows."""

import json
import os
import re
import signal
import subprocess
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from itertools import pairwise
from typing import Any

from image import ROOT, Failure
from machines import ENVIRONMENT, LIMIT, WORK, Machine, check, on_all, wait_until
from manual import example, table_row
from servers import GIVEN, members

PG_BIN = "/usr/lib/postgresql/15/bin"
PG_CONF = "/etc/postgresql/15/main"
LMDB_UNIT = """[Service]
User=www-data
ExecStart=python3 -B /given/lmdb_server.py
"""


@dataclass(frozen=True, eq=False)
class Database:
    # The name of its service and of its subtree.
    name: str
    address: str
    # The columns of the guide's table.
    unit: str
    directory: str
    probe: str
    # The text to append to each of its configuration files.
    settings: dict[str, str]
    # Scripts: for the server on the local disk before it moves in, and to check its files.
    prepare: str
    verify: str

    def __str__(self) -> str:
        return self.name

    def example(self, text: str) -> str:
        """Returns one of the guide's examples, which are for PostgreSQL, for this database."""
        found = example(text)
        if self is POSTGRES:
            return found
        found = found.replace("postgresql postgresql@", "postgresql@")
        for field in "address", "unit", "directory", "probe":
            found = found.replace(getattr(POSTGRES, field), getattr(self, field))
        return re.sub(r"\bpg\b", self.name, found)


# The small limits make the databases write their other files often, not only their logs.
POSTGRES = Database(
    "pg",
    "192.0.2.100",
    *table_row("postgresql@15-main"),
    settings={
        f"{PG_CONF}/postgresql.conf": example("listen_addresses")
        + "checkpoint_timeout=30s\nmin_wal_size=32MB\nmax_wal_size=48MB\n",
        f"{PG_CONF}/pg_hba.conf": "host client client 192.0.2.0/24 scram-sha-256\n",
    },
    prepare=f"""cd /
        runuser -u postgres -- psql -c "CREATE USER client PASSWORD 'client'" \
            -c 'CREATE DATABASE client OWNER client'
        systemctl stop postgresql@15-main
        runuser -u postgres -- {PG_BIN}/pg_checksums --enable /var/lib/postgresql/15/main""",
    verify=f"runuser -u postgres -- {PG_BIN}/pg_amcheck --install-missing --heapallindexed client",
)
MARIA = Database(
    "maria",
    "192.0.2.101",
    *table_row("mariadb"),
    settings={
        "/etc/mysql/mariadb.conf.d/99-dfsd.cnf": example("[mariadbd]")
        + "innodb_log_file_size=8M\ninnodb_buffer_pool_size=32M\n"
        + "innodb_max_dirty_pages_pct_lwm=0.01\n"
    },
    prepare="""mariadb -e "CREATE DATABASE client;
        GRANT ALL ON client.* TO client IDENTIFIED BY 'client'" """,
    verify="mariadb -Ne 'CHECK TABLE client.t EXTENDED' | tee /run/verdict\n"
    '[ "$(cut -f 3,4 /run/verdict | xargs)" = "status OK" ]',
)
REDIS = Database(
    "redis",
    "192.0.2.102",
    *table_row("redis-server"),
    settings={
        "/etc/redis/redis.conf": example("appendfsync")
        + "requirepass client\nauto-aof-rewrite-min-size 64kb\n"
    },
    prepare="",
    verify="redis-check-aof /var/lib/redis/appendonlydir/appendonly.aof.manifest",
)
LMDB = Database(
    "lmdb",
    "192.0.2.103",
    "lmdb",
    "/var/lib/lmdb",
    "ss -Hltn sport = 7000 | grep -q .",
    settings={"/etc/systemd/system/lmdb.service": LMDB_UNIT},
    prepare="",
    verify="",
)
DATABASES = (POSTGRES, MARIA, REDIS, LMDB)


def services(machine: Machine) -> dict[str, dict[str, Any]]:
    """Returns the machine's view of each service.  It is empty while dfsd does not answer."""
    done = machine.attempt("dfsctl -j show services")
    found = json.loads(done.stdout)["services"] if done.returncode == 0 else []
    return {service["name"]: service for service in found}


def holders(machines: list[Machine], databases: tuple[Database, ...]) -> dict[Database, Machine]:
    """Waits until each database runs on one of the machines, and the others are its standbys."""
    machines[0].wait_for("dfsctl status")
    ids = {name: number for number, name in members(machines[0]).items()}
    by_id = {ids[machine.name]: machine for machine in machines}

    def find() -> dict[Database, Machine] | None:
        known = services(machines[0])
        found = {}
        for database in databases:
            service = known.get(database.name)
            if not service or service["state"] != "running" or service["node"] not in by_id:
                return None
            if not by_id.keys() <= {service["node"], *service["standbys"]}:
                return None
            found[database] = by_id[service["node"]]
        return found

    return wait_until(f"{', '.join(map(str, databases))}: a holder and standbys", find)


def configure(machine: Machine, database: Database) -> None:
    """Step 1 of the recipe.  unconfigure() puts the saved files back."""
    machine.run("[ -e /var/lib/lmdb ] || install -d -o www-data /var/lib/lmdb")
    for file, text in database.settings.items():
        machine.run(f"touch {file} && cp -p {file} {file}.saved && cat >>{file}", text)
    machine.run(f"systemctl daemon-reload && cp -a {database.directory} {database.directory}.saved")


def unconfigure(machine: Machine, database: Database) -> None:
    directory = database.directory
    for file in database.settings:
        machine.run(f"mv {file}.saved {file}")
    machine.wait_for(f"rm -rf {directory} {directory}.old")
    machine.run(f"mv {directory}.saved {directory}")


def move_in(machines: list[Machine], database: Database, edit: Callable[[str], str]) -> None:
    """Steps 2 to 4 of the recipe, for a database that has run on the first machine."""
    first = machines[0]
    first.run(f"systemctl start {database.unit}\n{database.prepare}")
    on_all(machines, lambda machine: machine.run(database.example("disable --now postgresql")))
    first.run(database.example("-C /var/lib/postgresql"))
    for machine in machines:
        machine.run(edit(database.example('service "pg"')))


def remove(machines: list[Machine], databases: tuple[Database, ...]) -> None:
    first = machines[0]
    for name in services(first):
        first.run(f"dfsctl service stop {name}")
    for machine in machines:
        machine.run("mv /etc/dfsd.conf.saved /etc/dfsd.conf && dfsctl reload")
        for database in databases:
            unconfigure(machine, database)
    first.run(f"cd /dfs && rm -rf {' '.join(map(str, databases))}")


@contextmanager
def configured(machines: list[Machine], databases: tuple[Database, ...]) -> Iterator[None]:
    """Configures the packages on all machines, and afterwards removes their services and files."""
    for machine in machines:
        machine.run("cp -p /etc/dfsd.conf /etc/dfsd.conf.saved")
    for database in databases:
        on_all(machines, lambda machine, database=database: configure(machine, database))
    try:
        yield
    except Failure:
        # The first failure is the one to report.
        with suppress(Failure):
            remove(machines, databases)
        raise
    remove(machines, databases)


@contextmanager
def installed(
    machines: list[Machine],
    databases: tuple[Database, ...] = DATABASES,
    edit: Callable[[str], str] = str,
) -> Iterator[None]:
    """Runs the databases as services.  `edit` can change the example that has the block."""
    with configured(machines, databases):
        for database in databases:
            move_in(machines, database, edit)
        holders(machines, databases)
        yield


class Client:
    """Runs rows.py at the switch, outside all machines, or else on the machine `inside`."""

    def __init__(self, database: Database, inside: Machine | None = None) -> None:
        self.database = database
        self.address = database.address
        self.inside = inside
        self.record = WORK / f"{database}.rows"
        self.record.write_text("")

    def command(self, verb: str) -> list[str]:
        words = [verb, self.database.name, self.address]
        if self.inside:
            return self.inside.command(f"exec python3 -B /given/rows.py {' '.join(words)}")
        return ["chroot", str(ROOT), "python3", "-Bc", (GIVEN / "rows.py").read_text(), *words]

    @contextmanager
    def inserting(self) -> Iterator[None]:
        with self.record.open("a") as record:
            process = subprocess.Popen(
                self.command("insert"), env=ENVIRONMENT, stdout=record, start_new_session=True
            )
        try:
            yield
        finally:
            os.killpg(process.pid, signal.SIGKILL)
            process.wait()

    def acknowledged(self) -> dict[str, float]:
        """Returns the key and the time of each acknowledged row, in order."""
        found = re.findall(r"(?m)^ok (\w+) (\S+)\n", self.record.read_text())
        return {key: float(when) for key, when in found}

    def errors(self) -> list[str]:
        return re.findall(r"(?m)^error (.*)", self.record.read_text())

    def wait_for_row(self) -> None:
        """Waits for a row that was sent after this call."""
        count = len(self.acknowledged()) + 2
        wait_until(f"{self.database}: a new row", lambda: len(self.acknowledged()) >= count)

    def outage(self, since: float) -> float:
        """Returns the longest time between two rows, of those that end after `since`."""
        times = self.acknowledged().values()
        return max(end - start for start, end in pairwise(times) if end > since)

    def stored(self) -> set[str]:
        """Returns the keys of the rows that have the right value."""

        def attempt() -> list[set[str]]:
            command = self.command("list")
            done = subprocess.run(
                command, env=ENVIRONMENT, capture_output=True, timeout=LIMIT, check=False
            )
            return [] if done.returncode else [set(done.stdout.decode().split())]

        return wait_until(f"{self.database}: a list of its rows", attempt)[0]

    def check_rows(self) -> int:
        """Every acknowledged row must exist with its value.  Returns their number."""
        keys = self.acknowledged().keys()
        lost = len(keys - self.stored())
        check(not lost, f"{self.database}: {lost} of {len(keys)} acknowledged rows are lost")
        return len(keys)


@contextmanager
def inserting(clients: list[Client]) -> Iterator[None]:
    with ExitStack() as stack:
        for client in clients:
            stack.enter_context(client.inserting())
        for client in clients:
            client.wait_for_row()
        yield
