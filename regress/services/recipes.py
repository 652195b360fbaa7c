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
"""The other recipes of the manual, each with the real programs."""

import json
import os
import re
import shutil
from functools import partial
from itertools import pairwise

from image import TOP, quietly
from machines import WORK, Machine, check, wait_until
from manual import example
from servers import (
    issue_certificate,
    members,
    provision,
    settle,
    try_to_provision,
    wait_for_progress,
)

FILL_MAILBOX = """
import smtplib
with smtplib.SMTP("127.0.0.1") as smtp:
    for lines in [900] * 10 + [1] * 10:
        smtp.sendmail("root@example.org", "dora@example.org", "\\r\\nxxxxxxxx" * lines)
"""
EMPTY_MAILBOX = """
import imaplib
with imaplib.IMAP4("127.0.0.1") as imap:
    imap.login("dora", "secret")
    assert (answer := imap.select())[0] == "OK", answer
    if answer[1] != [b"0"]:
        assert (answer := imap.store("1:*", "+FLAGS", "\\\\Deleted"))[0] == "OK", answer
    assert (answer := imap.expunge())[0] == "OK", answer
    print(len([number for number in answer[1] if number]))
"""
HAPROXY = """global
stats socket /run/haproxy/admin.sock
defaults
mode http
timeout connect 5s
timeout client 30s
timeout server 30s
listen web
bind 127.0.0.1:8080
stats enable
"""


def certificate(machines: list[Machine]) -> None:
    """One node renews the certificate, and all serve it.  An nginx that was stopped stays so."""
    stopped = machines[0]
    stopped.run("systemctl stop nginx")
    runs = "dfsctl -j show hooks | grep -o 'runs\":[0-9]*'"
    before = stopped.run(runs)
    issue_certificate(machines[2], 2)
    wait_until("the hook", lambda: stopped.run(runs) != before)
    stopped.wait_for("dfsctl show hooks | grep '^certs .* idle$'")
    check(not stopped.succeeds("systemctl is-active nginx"), "the hook has started nginx")
    stopped.run("systemctl start nginx")
    for machine in machines:
        machine.wait_for(
            "openssl s_client -connect 127.0.0.1:443 | openssl x509 -serial | grep -x serial=02"
        )


def mailbox(machines: list[Machine]) -> None:
    """The owner of a full mailbox can empty it, and then gets the rest of the mail."""
    server, reader, _ = machines
    server.run("dfsctl quota -b 64K /mail/dora")
    reader.run("python3", EMPTY_MAILBOX)
    server.run("python3", FILL_MAILBOX)
    server.wait_for("journalctl -b -u postfix@- | grep -i 'to=<dora.*SOFTBOUNCE.*quota exceeded'")
    # The small mails take the last space.
    server.wait_for("journalctl -b -u postfix@- | grep 'to=<dora' | [ $(wc -l) -ge 20 ]")
    deleted = [int(reader.run("python3", EMPTY_MAILBOX))]
    check(0 < deleted[0] < 20, f"{deleted[0]} of 20 mails were in the full mailbox")

    def has_all() -> bool:
        deleted.append(int(reader.run("python3", EMPTY_MAILBOX)))
        return sum(deleted) >= 20

    wait_until("the delivery of the deferred mail", has_all)


def balancer(machines: list[Machine]) -> None:
    """HAProxy avoids a node that it can reach, but that has no quorum."""
    machine = machines[0]
    backend = example("option httpchk") + f"server web {machine.address}:80\n"
    machine.write("/etc/haproxy/haproxy.cfg", HAPROXY + backend)
    state = "curl -s 'http://127.0.0.1:8080/haproxy?stats;csv' | grep ^web,web, | grep "
    machine.run("systemctl start haproxy")
    machine.wait_for(state + ",UP,.*,L7OK,")
    with machine.cut_off():
        machine.wait_for(state + ",DOWN,.*,L7STS,500,")
        check(machine.succeeds(state + ",DOWN,"), "the node is used again without a quorum")
    machine.wait_for(state + ",UP,.*,L7OK,")
    machine.run("systemctl stop haproxy")


def check_alerts(scrapes: list[str], expected: set[str]) -> None:
    """Lets promtool evaluate the rules on real scrapes, each of which lasts for 20 minutes."""
    samples = [dict(re.findall(r"(?m)^(dfsd_.*) (\S+)$", scrape)) for scrape in scrapes]
    series = [
        {
            "series": name,
            "values": " ".join(value for each in samples for value in [each.get(name, "_")] * 20),
        }
        for name in {name for each in samples for name in each}
    ]
    firing = {
        "expr": 'group by (alertname) (ALERTS{alertstate="firing"})',
        "eval_time": f"{20 * len(scrapes) - 1}m",
        "exp_samples": [{"labels": f'{{alertname="{name}"}}', "value": 1} for name in expected],
    }
    test = {
        "rule_files": [str(TOP / "etc/examples/dfsd.rules.yml")],
        "tests": [{"interval": "1m", "input_series": series, "promql_expr_test": [firing]}],
    }
    (WORK / "alerts.yml").write_text(json.dumps(test))
    promtool = shutil.which("promtool", path=f"{TOP}/target/tools/bin:{os.environ['PATH']}")
    check(promtool, "promtool: not found: sh regress/setup services")
    quietly(str(promtool), "test", "rules", WORK / "alerts.yml")


def alerts(machines: list[Machine]) -> None:
    """The alert rules are quiet on a healthy node, and fire for its faults."""
    machine = machines[0]
    scrape = partial(machine.run, "dfsctl show metrics")
    machine.wait_for("dfsctl health")
    healthy = scrape()
    rules = (TOP / "etc/examples/dfsd.rules.yml").read_text()
    # The step "maintenance" has services, and makes their rules fire.
    for name in re.findall(r"dfsd_(?!service_)\w+", rules):
        check(re.search(rf"(?m)^{name}\b", healthy), f"{name}: no such metric")
    check_alerts([healthy], set())
    check_alerts([healthy, ""], {"DfsdDown"})
    with machine.cut_off():
        machine.wait_for("dfsctl show metrics | grep -x 'dfsd_quorum 0'")
        machine.wait_for("dfsctl show metrics | grep '^dfsd_peer_up.* 0$'")
        check_alerts([healthy, scrape()], {"DfsdNoQuorum", "DfsdPeerDown"})
    edited = re.sub(r"(?m)^(dfsd_(alarm|hook_failing|free_bytes)\S*) .*", r"\1 1", healthy)
    check_alerts([edited], {"DfsdAlarm", "DfsdHookFailing", "DfsdLowSpace"})
    learner = re.sub(r'(?m)^(dfsd_role{role="learner"}) .*', r"\1 1", healthy)
    check_alerts([learner], set())
    for age in ("dfsd_age_seconds 90", ""):
        check_alerts([re.sub(r"(?m)^dfsd_age_seconds .*", age, learner)], {"DfsdOldCopy"})


def watcher(machines: list[Machine]) -> None:
    """A change on one node gives an inotify event on all, and the hook changes nothing."""
    first = machines[0]
    first.run("mkdir /dfs/rules && echo 1 >/dfs/rules/site")
    for machine in machines:
        machine.write("/etc/dfsd.conf", example('hook "rules"', "dfsd.conf.5"), "a")
        machine.run("mkdir -p /etc/proxy/rules && dfsctl reload")
        machine.wait_for("grep -x 1 /etc/proxy/rules/site")
        machine.run("systemd-run -u watcher inotifywait -m /etc/proxy/rules")
        machine.wait_for("journalctl -b -u watcher | grep 'Watches established'")
    first.run("echo 2 >/dfs/new && mv /dfs/new /dfs/rules/site")
    state = "stat -c '%i %z' /dfs/rules /dfs/rules/site"
    before = first.run(state)
    for machine in machines:
        machine.wait_for("journalctl -b -u watcher | grep 'MOVED_TO site'")
        machine.run("grep -x 2 /etc/proxy/rules/site && systemctl stop watcher")
        machine.wait_for("dfsctl show hooks | grep '^rules .* idle$'")
    check(first.run(state) == before, "the hook has changed its own paths")


def backup(machines: list[Machine]) -> None:
    """From the second snapshot, borg and restic read only the file that has changed."""
    machine = machines[0]
    machine.write("/etc/dfsd.conf", 'mount "/snap" { snapshots yes }\n', "a")
    machine.run("mkdir /snap /dfs/docs && dfsctl reload")
    # borg does not trust its cache for the newest file.
    machine.run("for i in $(seq 20); do echo old >/dfs/docs/$i; done; echo >/dfs/docs/newest")
    restic = "export RESTIC_PASSWORD=test RESTIC_REPOSITORY=/root/restic\n"
    machine.run(restic + "restic init && borg init -e none /root/borg")
    borg_create = example("borg create", "dfs-backup.7").strip()
    restic_backup = example("restic backup", "dfs-backup.7").strip()
    for day in "mon", "tue":
        machine.run(f"echo {day} >/dfs/docs/1 && dfsctl snapshot take daily")
        by_borg = machine.run(f"{borg_create} --list /root/borg::{day} /snap/daily/docs 2>&1")
        by_restic = machine.run(f"{restic}{restic_backup} /snap/daily/docs")
        machine.run("dfsctl snapshot drop daily")
    check(re.findall(r"(?m)^[AM] .*/(\d+)$", by_borg) == ["1"], by_borg)
    check(re.search(r"Files: +0 new, +1 changed, +20 unmodified", by_restic), by_restic)
    machine.run("borg extract --stdout /root/borg::tue snap/daily/docs/1 | grep -x tue")
    machine.run(restic + "restic dump latest /snap/daily/docs/1 | grep -x tue")


def check_three_voters(machines: list[Machine]) -> None:
    """Each machine votes, and no old ID is left."""
    settle(machines)
    expected = [machine.name for machine in machines]
    for machine in machines:
        machine.wait_for("dfsctl health")
        machine.run("dfsctl show metrics | grep -E '^dfsd_role.*(leader|follower).* 1$'")
        found = members(machine)
        check(sorted(found.values()) == expected, f"{machine}: the members are {found}")


def give_new_disk(machine: Machine) -> None:
    machine.run("systemctl stop dfsd && find /var/db/dfsd -mindepth 1 -delete")
    machine.run("systemctl start dfsd")


def provisioning(machines: list[Machine]) -> None:
    """The script does nothing on a member, removes no live node, and adds a node that is new."""
    first, second, last = machines
    before = members(first)
    provision(first, second)
    provision(last, first)
    check(members(first) == before, "the script has changed the members")
    last.run("dfsctl leave")
    give_new_disk(last)
    refusal = try_to_provision(last, first, second.name)
    check(refusal.returncode and "is up" in refusal.stderr, f"a live node's name: {refusal}")
    provision(last, first)
    check_three_voters(machines)


def rebuilt(machines: list[Machine]) -> None:
    """The first node, and then another, gets a new disk and is provisioned again."""

    def is_provisioned(machine: Machine, member: Machine) -> bool:
        return try_to_provision(machine, member, machine.name).returncode == 0

    for machine, member in pairwise(machines):
        give_new_disk(machine)
        # This mail must wait in the queue.
        wait_for_progress([machine], ("smtp",))
        wait_until(f"{machine}: provisioning", partial(is_provisioned, machine, member))
        check_three_voters(machines)


def data_directory(machines: list[Machine]) -> None:
    """A node moves its data directory and keeps its ID.  Then its disk is replaced."""
    first, machine, _ = machines
    before = members(first)
    machine.run("mkdir /data\n" + example("cp -Rp"))
    machine.write("/etc/dfsd.conf", example('data "/data'), "a")
    machine.run("systemctl start dfsd")
    machine.wait_for("dfsctl status")
    machine.run("find /var/db/dfsd -mindepth 1 -delete")
    check_three_voters(machines)
    check(members(first) == before, "the move has changed the members")

    machine.run("systemctl stop dfsd")
    command = example("dfsctl token 3", "dfs-repair.7").replace("3", machine.name)
    token = wait_until("a token", lambda: first.attempt(command).stdout)
    emptying = example("dfsd.old", "dfs-repair.7")
    machine.run(emptying.replace("/var/db", "/data") + "systemctl start dfsd")
    machine.run(f"dfsctl join {token}")
    check_three_voters(machines)


def purge(machines: list[Machine]) -> None:
    """Neither way to uninstall leaves a link, and a purge leaves no immutable mount point."""
    _, by_hand, by_dpkg = machines
    by_dpkg.run("dpkg --remove dfsd && systemctl enable nginx")
    by_dpkg.run(example("dpkg --purge"))
    by_dpkg.run("[ ! -e /dfs ] && rmdir /var/www/shared")
    by_hand.run("systemctl disable --now dfsd && rm /usr/share/dfsd/needs-dfsd.conf")
    by_hand.run(example("-lname"))
    for machine in by_hand, by_dpkg:
        left = machine.run("find /etc/systemd/system -xtype l -o -path '*dfsd*'")
        check(not left, f"{machine}: left behind: {left}")
        machine.run("systemctl enable nginx && deb-systemd-invoke start php8.2-fpm.service")
        machine.run("systemctl is-active php8.2-fpm")
