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

"""metrics.py: dfsctl show metrics is valid Prometheus text, has help, keeps its names, counts what
happens, and answers when fused hangs or the quorum is lost."""

# setup: PATH=$TOP/target/tools/bin:$PATH
# setup: command -v promtool >/dev/null || echo "SKIPPED: $NAME: no promtool: the syntax is not checked"
# cluster_up 3 -g "scrub 0"
# setup: refused 1 "has no JSON form" -j show metrics
# time limit: 4 * LIMIT

import json
import os
import re
import shutil
import signal
import subprocess
import time

from lockers import BIN, TOP, ctl, dfsctl, leader, pids_of
from nodes import CLUSTER, MOUNTS, A, B, at, check, eventually, get, put, retry, same

seen, checked = set(), set()

def scrape_once(n):
    """The samples by name and labels.  promtool checks each new set of them."""
    text = subprocess.check_output(dfsctl(n, "show", "metrics"), text=True)
    lines = [line.rsplit(" ", 1) for line in text.splitlines() if line[0] != "#"]
    samples = {key: float(value) for key, value in lines}
    same(len(samples), len(lines), "duplicate samples")
    metrics = re.findall(r"^# TYPE (\S+)", text, re.MULTILINE)
    same(re.findall(r"^# HELP (\S+) \S", text, re.MULTILINE), metrics, "a metric lacks its help")
    seen.update(metrics)
    if shutil.which("promtool") and frozenset(samples) not in checked:
        checked.add(frozenset(samples))
        subprocess.run(["promtool", "check", "metrics"], input=text, text=True, check=True)
    return samples

def scrape(n, fused=True):
    """Repeats a scrape that its time limit has cut short.  With `fused`, the mount must answer."""
    scrapes = []
    def is_whole():
        scrapes.append(scrape_once(n))
        keys = ["dfsd_scrape_complete"] + fused * [f'dfsd_mount_responding{{mount="{MOUNTS[n - 1]}"}}']
        return all(scrapes[-1][key] == 1 for key in keys)
    retry(is_whole, f"node {n}: incomplete scrape")
    return scrapes[-1]

def becomes(n, key, truth):
    def is_true():
        time.sleep(0.1)
        value = scrape_once(n).get(key)
        return value is not None and truth(value)
    eventually(is_true, n, key)

def run(n, *words):
    return subprocess.check_output(dfsctl(n, *words))

def calls(kind):
    return f'dfsd_request_seconds_count{{mount="{A}",class="{kind}"}}'

# The counts are those of the calls, at once.
fd = os.open(f"{A}/f", os.O_RDWR | os.O_CREAT)
before = scrape(1)
for n in range(20):
    os.mkdir(f"{A}/d{n}")
for n in range(7):
    os.rename(f"{A}/d{n}", f"{A}/e{n}")
for n in range(5):
    os.rmdir(f"{A}/e{n}")
for n in range(11):
    os.write(fd, b"x")
for n in range(3):
    os.fsync(fd)
after = scrape(1)
grown = {key: value - before.get(key, 0) for key, value in after.items()}
want = {"create": 20, "rename": 7, "remove": 5, "write": 11, "fsync": 3}
same({kind: grown[calls(kind)] for kind in want}, want)
check(grown[calls("create").replace("_count", "_sum")] > 0)
for name in ("commit", "apply", "log_flush"):
    check(grown[f"dfsd_{name}_seconds_count"] >= 32, name)
same(after[f'dfsd_mount_open_files{{mount="{A}"}}'], 1)
os.close(fd)
same(get(f"{B}/f"), b"x" * 11)
check(scrape(2)["dfsd_barrier_seconds_count"] > 0)
status = json.loads(run(1, "-j", "status"))
same([after[f"dfsd_{key}"] for key in ("quorum", "alarm", "cluster_version")], [1, 0, status["version"]])
eventually(lambda: scrape(1)[f'dfsd_mount_waiting_requests{{mount="{A}"}}'] == 0)

# Names stay text, and distinct.  A renamed directory gets its new name.
names = [b'a"\\\n\x1b', b"\xfe", b"\xff"]
for name in names:
    os.mkdir(A.encode() + b"/" + name)
    run(1, "quota", "-b", "1M", "-i", "9", b"/" + name)
ino = os.stat(A.encode() + b"/" + names[0]).st_ino
becomes(1, rf'dfsd_quota_limit_bytes{{path="/a\"\\\\n\\u{{1b}}",inode="{ino}"}}', lambda n: n == 1 << 20)
os.rename(A.encode() + b"/" + names[0], A.encode() + b"/plain")
becomes(1, f'dfsd_quota_limit_inodes{{path="/plain",inode="{ino}"}}', lambda n: n == 9)

# Only a snapshot has an age.
check("dfsd_snapshot_age_seconds" not in scrape(1))
run(1, "snapshot", "take", "s")
same(scrape(1)["dfsd_snapshots"], 1)
run(1, "snapshot", "drop", "s")

# Root is not needed.  The socket admits group 0.
os.chmod(f"{CLUSTER}/n1", 0o755)
copy = shutil.copy(f"{BIN}/dfsctl", CLUSTER)
for what in ("metrics", "requests"):
    subprocess.run([copy, *dfsctl(1, "show", what)[1:]], user=65534, group=0, check=True,
                   stdout=subprocess.DEVNULL)

# A hung fused keeps its last counts.
fused = int(re.search(rb"fused\D*(\d+)", pids_of(1))[1])
last = scrape(1)[calls("create")]
os.kill(fused, signal.SIGSTOP)
try:
    becomes(1, f'dfsd_mount_responding{{mount="{A}"}}', lambda n: n == 0)
    same(scrape(1, fused=False)[calls("create")], last)
finally:
    os.kill(fused, signal.SIGCONT)
becomes(1, f'dfsd_mount_responding{{mount="{A}"}}', lambda n: n == 1)

# An election.
new = leader() % 3 + 1
before = [scrape(n) for n in (1, 2, 3)]
retry(lambda: subprocess.run(dfsctl(new, "transfer", str(new)), capture_output=True,
                             check=False).returncode == 0, "transfer")
becomes(new, "dfsd_elections_total", lambda n: n > before[new - 1]["dfsd_elections_total"])
for node, old in enumerate(before, 1):
    for key in ("dfsd_leader_changes_total", "dfsd_term"):
        becomes(node, key, lambda n, old=old, key=key: n > old[key])

# The scrub finds a corrupt block, which is repaired.
data = os.urandom(8192)
put(f"{A}/rots", data)
ino = os.stat(f"{A}/rots").st_ino
same([get(path) for path in at("rots")], [data] * 3)
backing = f"{CLUSTER}/n2/db/data/{ino % 256:02x}/{ino:x}"
put(backing, b"corrupt")
same([scrape(2)[f"dfsd_{key}_total"] for key in ("repairs", "scrub_bytes")], [0, 0])
conf = f"{CLUSTER}/n2/conf"
put(conf, get(conf).replace(b"scrub 0", b"scrub 1G every 1s"), os.O_TRUNC)
# A restart begins the scrub sooner than a reload.
ctl("stop", 2)
ctl("start", 2)
becomes(2, "dfsd_repairs_total", lambda n: n == 1)
becomes(2, "dfsd_scrub_bytes_total", lambda n: n >= len(data))

# Alone, a node cannot repair one, and loses the quorum.
ctl("kill", 1, 3)
put(backing, b"corrupt")
becomes(2, "dfsd_repair_failures_total", lambda n: n > 0)
becomes(2, "dfsd_scrub_passes_total", lambda n: n > 0)
becomes(2, "dfsd_quorum", lambda n: n == 0)
alone = scrape(2, fused=False)
keys = ("scrape_complete", "alarm", "corrupt_extents", 'peer_up{peer="1"}', 'quota_used_inodes{path="/plain"')
same([value for key in keys for name, value in alone.items() if name.startswith(f"dfsd_{key}")], [1, 1, 1, 0, 1])
run(2, "show", "requests")

# A hook that fails.
with open(f"{CLUSTER}/n2/conf", "a") as conf:
    conf.write("hook bad {\non quorum\nrun false\nuser nobody\ndelay 0\n}\n")
run(2, "reload")
becomes(2, 'dfsd_hook_failures_total{hook="bad"}', lambda n: n > 0)
same(scrape(2, fused=False)['dfsd_hook_failing{hook="bad"}'], 1)

# A service, whose metrics appear once there is a quorum again.
os.mkdir(f"{CLUSTER}/n2/vol")
with open(f"{CLUSTER}/n2/conf", "a") as conf:
    conf.write(f'service db {{\nmount "{CLUSTER}/n2/vol" subtree "/plain"\nstart true\nstop true\n}}\n')

# A resync, which cannot end without a peer.
ctl("stop", 2)
put(f"{CLUSTER}/n2/db/resync", b"begun\n")
ctl("start", 2)
becomes(2, "dfsd_resync_failures_total", lambda n: n > 0)
becomes(2, "dfsd_resyncing", lambda n: n == 1)
ctl("start", 1, 3)
eventually(lambda: time.sleep(0.2) or sum(scrape_once(n)["dfsd_resyncs_served_total"] for n in (1, 3)) > 0)
becomes(2, 'dfsd_service_running{service="db"}', lambda n: n == 1)

listed = set(re.findall(r"\bdfsd_\w+", get(f"{TOP}/regress/cluster/metrics.names").decode()))
same(listed - seen, set(), "no longer exported")
same(seen - listed, set(), "missing from metrics.names")
