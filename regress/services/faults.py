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
"""The faults that the services must outlast.  The load runs during all of them."""

import time
import uuid
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

from machines import Machine, check, wait_until
from servers import AS_WWW, SERVICES, settle, wait_for_progress

# Longer than the lock lease and the time after which calls fail without a quorum.
SHORT = 15
# Longer than the timeout of a mount.
LONG = 40


def leader(machines: list[Machine]) -> Machine:
    leads = "dfsctl show metrics | grep '^dfsd_role.*leader.* 1$'"
    return wait_until("a leader", lambda: next((m for m in machines if m.succeeds(leads)), None))


def invocations(machine: Machine) -> dict[str, str]:
    """Returns an ID for each service, which changes when it starts."""
    names = ["dfsd", *SERVICES.split()]
    return {name: machine.run(f"systemctl show --value -p InvocationID {name}") for name in names}


@contextmanager
def without_restarts(machines: list[Machine]) -> Iterator[None]:
    """The drop-in must not hide the death of a service."""
    before = {machine: invocations(machine) for machine in machines}
    yield
    settle(machines)
    for machine in machines:
        changed = [name for name, _ in invocations(machine).items() - before[machine].items()]
        check(not changed, f"{machine}: restarted: {' '.join(changed)}")


def stop_and_start(machine: Machine, stop: str) -> None:
    """The services stop with dfsd, and return with it."""
    machine.run(stop)
    machine.wait_for(f"! systemctl is-active dfsd {SERVICES}")
    machine.run("systemctl start dfsd")
    settle([machine])


def install(machine: Machine, package: str) -> None:
    machine.run(f"dpkg -i /given/{package}")
    machine.wait_for("cmp /proc/$(pgrep -ox raftd)/exe /usr/libexec/dfsd/raftd")


def upgrade(machines: list[Machine]) -> None:
    """dpkg replaces the previous release, node by node.  One node first goes there and back."""
    first, second, third = machines
    first.run("systemctl stop nginx")
    install(first, "current.deb")
    first.wait_for("dfsctl show hooks | grep '^certs .* idle$'")
    check(not first.succeeds("systemctl is-active nginx"), "the upgrade has started nginx")
    install(first, "previous.deb")
    stop_and_start(first, "systemctl stop dfsd")

    # Like make install, this replaces the files and runs no postinst.
    third.run("dpkg --unpack /given/current.deb && systemctl daemon-reload && dfsctl restart")
    third.run("dfsctl stop")
    third.wait_for("! systemctl is-active dfsd")
    third.run("systemctl start dfsd")
    settle(machines)

    with without_restarts(machines):
        for machine in machines:
            install(machine, "current.deb")
            settle(machines)
        for machine in machines:
            machine.wait_for("dfsctl status >/run/status; ! head -n 1 /run/status | grep version")
    # The previous release has started this dfsd, and enabled its services.
    stop_and_start(second, "dfsctl stop")


def reboot(machines: list[Machine]) -> None:
    """The leader reboots.  The first call after the start of dfsd works, and so does the last."""
    machine = leader(machines)
    boot_id = machine.run("cat /proc/sys/kernel/random/boot_id")
    machine.shut_down()
    try:
        wait_for_progress([other for other in machines if other is not machine])
    finally:
        machine.boot()
    settle(machines)
    check(machine.run(f"cat /dfs/www/stopped.{machine}") == boot_id, "the last call was lost")

    journal = machine.journal(f"_BOOT_ID={uuid.UUID(boot_id.strip()).hex}", "--identifier=systemd")
    check("ordering cycle" not in journal, "systemd has found an ordering cycle")
    for service in SERVICES.split():
        stopped = journal.rfind(f"Stopped {service}.service")
        check(0 <= stopped < journal.rfind("Stopping dfsd.service"), f"{service} outlived dfsd")
    machine.wait_for("systemctl is-active multi-user.target")
    machine.run("systemctl status srv.mount")
    machine.run("systemctl status first-call")


def restart(machines: list[Machine]) -> None:
    """dfsd is restarted, stopped and started, and killed; its mounts are new each time."""
    first, second, third = machines
    with without_restarts(machines):
        first.run("systemctl isolate multi-user.target")

    first.run("systemctl restart dfsd")
    settle(machines)

    second.run("systemctl stop dfsd")
    check(not second.succeeds(f"systemctl is-active {SERVICES}"), "services run without dfsd")
    # Mail that is accepted without a mount stays in the queue.
    second.run("systemctl start postfix@-")
    wait_for_progress([second], ("smtp",))
    second.run("systemctl start dfsd")
    settle(machines)

    stop_and_start(first, "dfsctl stop")
    third.run("systemctl kill --signal=KILL dfsd")


def wait_for_attempts(machine: Machine) -> None:
    """Waits until systemd has tried three more times to start dfsd."""
    count = "systemctl show --value -p NRestarts dfsd"
    machine.wait_for(f"[ $({count}) -ge {int(machine.run(count)) + 3} ]")


def check_without_dfsd(machine: Machine) -> None:
    """Each daemon starts once and Postfix accepts mail; a daemon that is stopped stays so."""
    daemons = ("php8.2-fpm", "postfix@-", "dovecot")
    for daemon in daemons:
        machine.wait_for(f"systemctl is-active {daemon}")
    since = f"--since=@{time.time():.6f}"
    machine.run("systemctl stop dovecot")
    wait_for_attempts(machine)
    wait_for_progress([machine], ("smtp",))
    check(not machine.succeeds("systemctl is-active dfsd"), "dfsd has started")
    journal = machine.journal(since)
    starts = {daemon: journal.count(f"Starting {daemon}.service") for daemon in daemons}
    check(not any(starts.values()), f"{machine}: further starts without dfsd: {starts}")
    check("smtp: Connection" not in journal, f"{machine}: Postfix has refused a connection")


def cannot_start(machines: list[Machine]) -> None:
    """dfsd cannot start: after a crash, for its data directory, and at boot, for a typo."""
    first, second, _ = machines
    before = set(invocations(first).items())
    first.run("chown nobody /var/db/dfsd && systemctl kill --signal=KILL dfsd")
    try:
        wait_until("the end of the services", lambda: before.isdisjoint(invocations(first).items()))
        check_without_dfsd(first)
    finally:
        first.run("chown _dfsd /var/db/dfsd")
    settle(machines)

    second.write("/etc/dfsd.conf", "typo\n", "a")
    try:
        second.shut_down()
        second.boot()
        check_without_dfsd(second)
    finally:
        second.run("sed -i /^typo/d /etc/dfsd.conf")


def late_peers(machines: list[Machine]) -> None:
    """All machines die at once, and one returns so early that its nginx fails to start."""
    first, *others = machines
    for machine in machines:
        machine.kill()
    first.boot()
    try:
        first.wait_for("journalctl -b -u nginx | grep 'Failed to start'")
        time.sleep(SHORT)
    finally:
        for machine in others:
            machine.boot()


def outage(machines: list[Machine]) -> None:
    """The switch fails."""
    with without_restarts(machines), ExitStack() as stack:
        for machine in machines:
            stack.enter_context(machine.cut_off())
        time.sleep(SHORT)


def partition(machines: list[Machine]) -> None:
    """The leader is cut off until its calls time out, and the other nodes carry on."""
    cut = leader(machines)
    with cut.cut_off():
        time.sleep(LONG)
        wait_for_progress([machine for machine in machines if machine is not cut])


def pause(machines: list[Machine]) -> None:
    """All processes of the leader's dfsd stand still."""
    with without_restarts(machines), leader(machines).paused_dfsd():
        time.sleep(SHORT)


def frozen_disk(machines: list[Machine]) -> None:
    """The disk of a follower is frozen, as for a backup, and then that of the leader."""
    with without_restarts(machines):
        leading = leader(machines)
        follower = next(machine for machine in machines if machine is not leading)
        for machine in follower, leading:
            with machine.frozen_disk():
                time.sleep(SHORT)
            settle(machines)


def full_disk(machines: list[Machine]) -> None:
    """Another program takes all free space on the disk of one node."""
    machine = machines[1]
    filler = "/var/db/dfsd/filler"
    with without_restarts(machines):
        try:
            output = machine.attempt(f"cat /dev/zero >{filler}").stderr
            check("No space left" in output, f"the disk is not full: {output}")
            time.sleep(SHORT)
        finally:
            machine.run(f"rm -f {filler}")


def full(machines: list[Machine]) -> None:
    """A runaway log fills the file system, while a snapshot makes overwrites need space."""
    machine = machines[2]
    with without_restarts(machines):
        try:
            for size in "1M", "4k":
                output = machine.attempt(
                    f"{AS_WWW} dd if=/dev/zero of=/dfs/db/log bs={size} "
                    "oflag=append conv=notrunc,fsync"
                ).stderr
                check("No space left" in output, f"the file system is not full: {output}")
                if size == "1M":
                    machine.run("dfsctl snapshot take full")
            time.sleep(SHORT)
        finally:
            machine.run("rm -f /dfs/db/log && dfsctl snapshot drop full")
