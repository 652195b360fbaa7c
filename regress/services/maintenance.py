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
"""The guide's maintenance of a service, and the changelog's conversion of an older setup."""

import re
from dataclasses import replace

from databases import (
    DATABASES,
    POSTGRES,
    REDIS,
    Client,
    Database,
    configured,
    holders,
    inserting,
    installed,
)
from machines import Machine, check, on_all, wait_until
from manual import example
from moves import drained, without_web_load
from recipes import check_alerts

# The recipe of release 0.4.0, for Redis.
OLD_MOUNT = """mount "/vol/redis" {
    subtree "/redis"
    fence mount
    wait yes
    timeout 600
}
"""
OLD_UNIT = """[Unit]
After=dfsd.service
PartOf=dfsd.service
StartLimitIntervalSec=0
[Service]
ExecStart=/usr/sbin/dfsctl lock /vol/redis flock -F /vol/redis/lock \\
    setpriv --reuid redis --regid redis --init-groups \\
    redis-server --dir /vol/redis --appendonly yes --appendfsync always --requirepass client
KillMode=mixed
Restart=always
RestartSec=5
[Install]
WantedBy=dfsd.service
"""


def service_alerts(machines: list[Machine]) -> None:
    """The rules are quiet for a service that runs or was stopped, and fire for its faults."""
    holder = holders(machines, (POSTGRES,))[POSTGRES]
    first, second = (machine for machine in machines if machine is not holder)

    def expect(gauge: str, value: int, alerts: set[str]) -> None:
        sample = f'dfsd_service_{gauge}{{service="{POSTGRES}"}} {value}'
        holder.wait_for(f"dfsctl show metrics >/run/scrape && grep -Fx '{sample}' /run/scrape")
        check_alerts([holder.run("cat /run/scrape")], alerts)

    expect("standbys", 2, set())
    with drained(first), drained(second):
        expect("standbys", 0, {"DfsdServiceWithoutStandby"})
        holder.run(f"dfsctl service stop {POSTGRES}")
        expect("stopped", 1, set())
        with drained(holder):
            check(not holder.succeeds(f"dfsctl service start {POSTGRES}"), "a drained node runs it")
            expect("stopped", 0, {"DfsdServiceDown"})
    holders(machines, (POSTGRES,))


def back_up_and_restore(machines: list[Machine], database: Database) -> None:
    """Each way to restore brings back the rows from before the backup, and none from after it."""
    machine = machines[0]
    client = Client(database)
    machine.run("mkdir -p /backup")
    with inserting([client]):
        before = set(client.acknowledged())
        machine.run(database.example("snapshot take mon"))
        client.wait_for_row()
        earlier = set(client.acknowledged())
        client.wait_for_row()
    later = client.acknowledged().keys() - earlier
    restore = database.example("snapshot restore mon").splitlines()[1]
    check(not machine.succeeds(restore), f"{database}: restored while it was running")
    for way in "snapshot restore mon", "/dfs/pg.old":
        machine.run(database.example(way))
        stored = client.stored()
        check(before <= stored, f"{database}: {way}: {len(before - stored)} rows are missing")
        check(later.isdisjoint(stored), f"{database}: {way}: later rows are still there")
        holders(machines, (database,))[database].run(database.verify)
        known = set(client.acknowledged())
        with inserting([client]):
            pass
        later = client.acknowledged().keys() - known
    machine.run(f"rm -r /backup/{database}.tar /dfs/{database}.old")
    for name in re.findall(r"(?m)^(?:mon|before-restore\S+)", machine.run("dfsctl show snapshots")):
        machine.run(f"dfsctl snapshot drop {name}")


def upgrade_package(machines: list[Machine]) -> None:
    """The machines have no mirror, so dpkg-reconfigure runs the scripts of the packages."""
    holder = holders(machines, (POSTGRES,))[POSTGRES]
    with drained(holder):
        holder.run(
            example("apt install").replace("apt install", "dpkg-reconfigure -f noninteractive")
        )
    holder.run(f"dfsctl service move {POSTGRES} {holder}")


def maintenance(machines: list[Machine]) -> None:
    """Backups and restores of each database, a package upgrade, and the alert rules."""
    with without_web_load(machines), installed(machines):
        machines[0].run(example("dfsctl service move"))
        for database in DATABASES:
            back_up_and_restore(machines, database)
            if database is not POSTGRES:
                machines[0].run(f"dfsctl service stop {database}")
        upgrade_package(machines)
        service_alerts(machines)


def listeners(machines: list[Machine]) -> list[Machine]:
    return [machine for machine in machines if machine.run("ss -Hltn sport = 6379")]


def old_client(machines: list[Machine]) -> Client:
    """Waits until one of the machines runs Redis by the old recipe, and returns a client for it."""
    (holder,) = wait_until("a server", lambda: listeners(machines))
    return Client(replace(REDIS, address=holder.address))


def conversion(machines: list[Machine]) -> None:
    """Redis fails over by the recipe of release 0.4.0, and then becomes a service."""
    first = machines[0]
    with without_web_load(machines), configured(machines, (REDIS,)):
        first.run("install -d -o redis -g redis /dfs/redis")
        for machine in machines:
            machine.write("/etc/dfsd.conf", OLD_MOUNT, "a")
            machine.write("/etc/systemd/system/old.service", OLD_UNIT)
            machine.run("mkdir -p /vol/redis && dfsctl reload && systemctl enable --now old")
        try:
            client = old_client(machines)
            with inserting([client]):
                pass
            keys = set(client.acknowledged())
            (old,) = listeners(machines)
            with old.cut_off():
                client = old_client([machine for machine in machines if machine is not old])
                with inserting([client]):
                    keys |= client.acknowledged().keys()
            for machine in machines:
                machine.run(REDIS.example('service "pg"'))
            first.wait_for("dfsctl health | grep 'service redis: .* has a lock in /redis'")
            check(keys <= client.stored(), "rows are lost by the old recipe")
        finally:
            on_all(machines, lambda machine: machine.run("systemctl disable --now old"))
        holders(machines, (REDIS,))
        check(keys <= Client(REDIS).stored(), "rows are lost by the conversion")
