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
"""Sets up databases by the manual's recipe for a service that fails over, and checks their rows."""

import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial

from image import Failure
from machines import Machine, check, on_all, wait_until
from manual import example

PG_BIN = "/usr/lib/postgresql/15/bin"
# The small limits make the databases write their other files often, not only their logs.
PG_CREATE = f"""{PG_BIN}/initdb --data-checksums --no-sync -A trust /vol/pg/data
printf '%s\\n' checkpoint_timeout=30s min_wal_size=32MB max_wal_size=48MB \
    >>/vol/pg/data/postgresql.conf"""
MARIA_OPTIONS = (
    "--no-defaults --datadir=/vol/maria/data --innodb-log-file-size=8M "
    "--innodb-buffer-pool-size=32M --innodb-max-dirty-pages-pct-lwm=0.01"
)
REDIS = "redis-server --appendonly yes --appendfsync always --auto-aof-rewrite-min-size 64kb"
CLIENT = """[Service]
ExecStart=python3 -B /given/rows.py insert
[Install]
WantedBy=multi-user.target
"""
# This stands in for a container runtime: a bind mount, a PID namespace and no control socket.
CONTAINER = """[Unit]
After=dfsd.service
PartOf=dfsd.service
StartLimitIntervalSec=0
[Service]
BindPaths=/vol/container
TemporaryFileSystem=/run
ExecStart=unshare --pid --fork --kill-child --mount-proc /usr/local/bin/entry-point \\
    setpriv --reuid redis --regid redis --init-groups {command}
Restart=always
RestartSec=5
[Install]
WantedBy=dfsd.service
"""


@dataclass(frozen=True)
class Database:
    # The name of its unit, of its volume and of its records.
    name: str
    user: str
    port: int
    # The scripts that create the database and that check it, and the command of its server.
    create: str
    check: str
    command: str

    def __str__(self) -> str:
        return self.name

    def adapt(self, text: str) -> str:
        """Replaces the volume and the user in an example."""
        text = re.sub(r"/pg\b", f"/{self}", text)
        return re.sub(r"(-o|--re[ug]id) postgres", rf"\1 {self.user}", text)

    def unit(self) -> str:
        if self is CONTAINED:
            return CONTAINER.format(command=self.command)
        unit = self.adapt(example("flock -F"))
        if self is POSTGRES:
            return unit
        return re.sub(r"(?s)sh -c '.*'\nKillSignal=\w+", self.command, unit)


def redis(name: str, port: int) -> Database:
    data = f"/vol/{name}/data"
    verify = f"redis-check-aof {data}/appendonlydir/appendonly.aof.manifest"
    return Database(name, "redis", port, "true", verify, f"{REDIS} --dir {data} --port {port}")


POSTGRES = Database(
    name="pg",
    user="postgres",
    port=5432,
    create=PG_CREATE,
    check=f"{PG_BIN}/pg_amcheck -U postgres --install-missing --heapallindexed postgres",
    command="",
)
MARIA = Database(
    name="maria",
    user="mysql",
    port=3306,
    create=f"mariadb-install-db {MARIA_OPTIONS} --auth-root-authentication-method=normal",
    check="mariadb -h 127.0.0.1 -Ne 'CHECK TABLE test.t EXTENDED' | tee /run/verdict\n"
    '[ "$(cut -f 3,4 /run/verdict | xargs)" = "status OK" ]',
    command=f"mariadbd {MARIA_OPTIONS}",
)
CONTAINED = redis("container", 6380)
DATABASES = (POSTGRES, MARIA, redis("redis", 6379), CONTAINED)
UNITS = " ".join(database.name for database in DATABASES)


def install(machine: Machine, unit_of: Callable[[Database], str]) -> None:
    machine.run("cp -p /etc/dfsd.conf /etc/dfsd.conf.saved")
    for database in DATABASES:
        _, mount = example("fence mount\n").split("\n", 1)
        machine.run(database.adapt(mount))
        machine.write(f"/etc/systemd/system/{database}.service", unit_of(database))
    machine.write("/usr/local/bin/entry-point", CONTAINED.adapt(example("flock 9")))
    machine.write("/etc/systemd/system/rows.service", CLIENT)
    machine.run("chmod 755 /usr/local/bin/entry-point && systemctl daemon-reload")


def remove(machines: list[Machine]) -> None:
    for machine in machines:
        machine.run(f"systemctl disable --now rows {UNITS}")
    for machine in machines:
        machine.run("mv /etc/dfsd.conf.saved /etc/dfsd.conf && dfsctl reload")
        machine.run(f"cd /records && for name in {UNITS}; do rm -f $name $name.errors; done")
    machines[0].run(f"cd /dfs && rm -r {UNITS}")


@contextmanager
def installed(machines: list[Machine], unit_of: Callable[[Database], str]) -> Iterator[None]:
    """Creates the databases, and their units on all machines, but starts nothing."""
    first = machines[0]
    for database in DATABASES:
        directories, _ = example("fence mount\n").split("\n", 1)
        first.run(database.adapt(directories))
    on_all(machines, partial(install, unit_of=unit_of))
    try:
        for database in DATABASES:
            first.run(f"runuser -u {database.user} -- sh -e", database.create)
        yield
    except Failure:
        # The first failure is the one to report.
        with suppress(Failure):
            remove(machines)
        raise
    remove(machines)


def acknowledged(machine: Machine, database: Database) -> dict[str, float]:
    """Returns the key of each row that the machine has acknowledged, and its monotonic time."""
    file = machine.records / database.name
    text = file.read_text() if file.exists() else ""
    return {key: float(when) for key, when in re.findall(r"(\w+) (\S+)\n", text)}


def errors(machine: Machine, database: Database) -> list[str]:
    file = machine.records / f"{database}.errors"
    return file.read_text().splitlines() if file.exists() else []


def first_row(machines: list[Machine], database: Database, since: float) -> float | None:
    """Returns the time of the first row that one of the machines has acknowledged since then."""
    times = (when for machine in machines for when in acknowledged(machine, database).values())
    return min((when for when in times if when > since), default=None)


def server(machines: list[Machine], database: Database, since: float) -> Machine:
    """Waits until only one machine listens, and has acknowledged a row since that time."""

    def find() -> Machine | None:
        listening = [m for m in machines if m.run(f"ss -Hltn sport = {database.port}")]
        if len(listening) == 1 and first_row(listening, database, since):
            return listening[0]
        return None

    return wait_until(f"{database}: one server that works", find)


def check_rows(machines: list[Machine], database: Database, holder: Machine) -> int:
    """Every acknowledged row must exist with its value.  Returns their number."""
    keys = {key for machine in machines for key in acknowledged(machine, database)}
    lost = keys.difference(holder.run(f"python3 -B /given/rows.py list {database}").split())
    check(not lost, f"{database}: {len(lost)} of {len(keys)} acknowledged rows are lost or changed")
    return len(keys)
