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

"""sitesteps.py: "A second site" of dfs-guide(7) works as printed, behind a slow and long link."""

# cluster_up 5 -f 0

import json
import os
import re
import shutil
import subprocess
import tarfile
from pathlib import Path

from advice import STORED, advice, fill, healthy, problems, remedy
from files import attempt, does, local
from guide import Steps
from lockers import TOP
from machines import address, await_down, configure, data, form, needs_namespaces, peers
from nodes import CLUSTER, check, eventually, get, put, same, there
from restarts import ctl

HOME = (1, 2, 3)
FAR = 4
SPARE = 5
HOSTS = {"node1": 1, "node2": 2, "node3": 3, "far": FAR, "spare": SPARE}
A = f"{CLUSTER}/n1/mnt"
AGE = r"age: its copy has not been current for (at least )?(\d+) s"


def connect():
    """Gives the second site a link of 8 Mbit/s and 40 ms."""
    ctl("heal")
    ctl("slow", 8, FAR)
    ctl("far", 40, FAR)


def await_age(node, is_exact):
    """Waits until health on the node has the age of the learner's copy, or a lower bound."""

    def is_reported():
        ages = [p for p in problems(node) if (p["kind"], p["node"]) == ("age", FAR)]
        return [not re.fullmatch(AGE, p["text"])[1] for p in ages] == [is_exact]

    eventually(is_reported, "no age", node, is_exact)


def has_alert(age=None):
    """Whether DfsdOldCopy fires if the learner's metrics, with that age, last for ten minutes."""
    samples = dict(re.findall(r"(?m)^(dfsd_.*) (\S+)$", does(FAR, "show", "metrics").decode()))
    if age:
        check("dfsd_age_seconds" in samples, "no age in the metrics")
        samples["dfsd_age_seconds"] = age
    firing = {
        "expr": 'count(ALERTS{alertname="DfsdOldCopy", alertstate="firing"})',
        "eval_time": "10m",
        "exp_samples": [{"labels": "{}", "value": 1}],
    }
    series = [{"series": name, "values": f"{value}+0x10"} for name, value in samples.items()]
    test = {
        "rule_files": [f"{TOP}/etc/examples/dfsd.rules.yml"],
        "tests": [{"interval": "1m", "input_series": series, "promql_expr_test": [firing]}],
    }
    words = [PROMTOOL, "test", "rules", local("alerts.yml", json.dumps(test).encode())]
    done = subprocess.run(words, capture_output=True, check=False)
    check(done.returncode == 0 or b"got: nil" in done.stdout + done.stderr, done)
    return done.returncode == 0


def entries_lacking():
    matched = {peer["id"]: peer["matched"] for peer in peers(FAR)}
    return max(matched[node] for node in HOME) - matched[FAR]


def has_files(node, files):
    for name, contents in files.items():
        check(does(node, "get", f"/{name}") == contents, "differs", node, name)


needs_namespaces()
PROMTOOL = shutil.which("promtool", path=f"{TOP}/target/tools/bin:{os.environ['PATH']}")
if not PROMTOOL:
    print("SKIPPED: no promtool: the alert rule is not checked")
steps = Steps("A second site", HOSTS, {"198.51.100.9": address(SPARE)})
ctl("start", *HOSTS.values())
for host, number in HOSTS.items():
    configure(number, f'name "{host}"', without=["mount"] if number == FAR else [])
    does(number, "reload")
form(*HOME)

# Adding the copy
connect()
steps.step("join -l")
healthy(*HOME, witnesses=[FAR])
check(not PROMTOOL or not has_alert(), "an alert for a current copy")
check(not PROMTOOL or has_alert(age=61), "no alert for an old copy")

# Watching its age, while the link is down
has_files(FAR, STORED)
copied = dict(STORED)
ctl("cut", FAR)
missed = fill(1)
remedy(1, "age", 'check that node and the link to it; see "A second site" in dfs-guide(7)', of=FAR)
await_age(FAR, is_exact=True)
watching = steps.take("dfsctl health")
check(re.search(f"warning: node 4: {AGE}: ", watching), "the guide shows another text")
printed = steps.run(watching, statuses=[1])
advice(printed, "age: its copy has not been current for {} s")
check("current for at least" in printed, printed)

# Rehearsing needs nothing of the main site, and does not harm it when the link returns.
steps.step("export")
steps.step("init rehearsal")
has_files(SPARE, copied)
check(not there(f"{CLUSTER}/n{SPARE}/mnt/{missed}"), "the rehearsal has used the main site")
put(f"{CLUSTER}/n{SPARE}/mnt/rehearsed", b"")
await_age(FAR, is_exact=False)
check(not PROMTOOL or has_alert(), "no alert for a copy of unknown age")
question = attempt(FAR, "recover").stdout
advice(question, "This node does not know how many log entries it lacks, if any.")
advice(question, "It has not been current since its start, {} s ago.")
connect()
healthy(*HOME, witnesses=[FAR])
has_files(FAR, STORED)
check(not there(f"{A}/rehearsed"), "the rehearsal has changed the main site")
does(SPARE, "status")
ctl("stop", SPARE)

# The main site is lost during a write for which the link needs two minutes.
ctl("slow", 2, FAR)
put(f"{A}/large", os.urandom(32 << 20))
put(f"{A}/last", b"lost")
await_age(1, is_exact=True)
eventually(entries_lacking, "the learner does not know that it is behind")
ctl("kill", *HOME)
await_down(FAR, len(HOME))

# Taking over
connect()
lacking = entries_lacking()
question = steps.step("dfsctl recover", data=b"prod\n")
count = advice(question, "This node lacks at least {} that node {} had.")[0].split()[0]
check(0 < int(count) <= lacking, question, lacking)
advice(question, "It was last current {} s ago, and has all earlier changes.")
eventually(lambda: attempt(FAR, "status").returncode == 0, "not recovered")
steps.step("dfsctl reload")
healthy(FAR)
check(not there(f"{CLUSTER}/n{FAR}/mnt/last"), "nothing was lost")

# Going back, after the old nodes have started by themselves
ctl("start", *HOME)
eventually(lambda: b"removed" in attempt(1, "status").stdout, "the old site goes on")
ctl("stop", *HOME)
for number in HOME:
    Path(data(number)).rename(f"{data(number)}.old")
ctl("start", *HOME)
# After a crash, an export warns of the changes that it cannot tell to be committed.
steps.run(steps.take("dfsd.old"), statuses=[0, 2])
with tarfile.open(f"{CLUSTER}/old.tar") as old:
    same(old.extractfile("./last").read(), b"lost")
steps.step("join -l")
steps.step("promote")
configure(FAR, without=["mount"])
does(FAR, "reload")
healthy(*HOME, witnesses=[FAR])
same(sorted(peer["member"] for peer in peers(1)), ["learner", "voter", "voter", "voter"])
has_files(FAR, STORED)
ctl("cut", FAR)
same(get(f"{A}/{fill(2, 0)}"), b"")
steps.end()
