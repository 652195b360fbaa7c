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

"""snapctl.py: the checks of snapctl.sh, run by nodes.py."""

import json
import os
import re
import shutil
import subprocess
import time

from advice import advice, fill, healthy, refusal, remedy
from lockers import BIN, ctl, dfsctl, die, leader
from nodes import (
    CLUSTER,
    MOUNTS,
    A,
    B,
    Filler,
    answered,
    check,
    eventually,
    get,
    put,
    same,
)

MB = 1 << 20

def run(n, *words):
    return subprocess.check_output(dfsctl(n, *map(str, words)), text=True)

def refused(n, text, *words):
    done = subprocess.run(dfsctl(n, *map(str, words)), capture_output=True, text=True, check=False)
    check(done.returncode == 1 and text in done.stderr, done)

def show(n=2):
    shown = json.loads(run(n, "-j", "show", "snapshots"))
    same(sum(s["kept_bytes"] for s in shown["snapshots"]), shown["kept_bytes"], shown)
    return shown

def column(key, n=2):
    time.sleep(0.03)
    return [s[key] for s in show(n)["snapshots"]]

def health():
    return subprocess.run(dfsctl(2, "health"), capture_output=True, text=True, check=False).stdout

def used():
    fs = os.statvfs(B)
    return (fs.f_blocks - fs.f_bfree) * fs.f_frsize

def export(n, *words):
    """An export that is stalled, and so keeps its snapshot pinned."""
    command = subprocess.Popen(dfsctl(n, "export", *words), stdout=subprocess.PIPE)
    check(command.stdout.read(1))
    return command

def end(command):
    command.kill()
    command.wait()

# A snapshot has all that another node, or its own, has acknowledged before the commit.
for n in (2, 1):
    before, filler = answered(), Filler(f"{A}/filled{n}")
    eventually(lambda before=before: answered() > before)
    closed = list(filler.closed)
    run(n, "snapshot", "take", "ahead")
    filler.stop()
    filler.closed = closed
    same(filler.missing(f"{CLUSTER}/snap/ahead/filled{n}"), [])
    run(3, "snapshot", "drop", "ahead")
eventually(lambda: column("name") == [])
check(health().split("\n")[0].endswith("reporting"), health())

# The sizes add up, and dropping the oldest snapshot frees its number.
for name, size in ("a", 3), ("b", 2), ("c", 1):
    put(f"{B}/{name}", os.urandom(size * MB))
run(1, "snapshot", "take", "one")
refused(2, "snapshot exists", "snapshot", "take", "one")
os.unlink(f"{B}/a")
run(2, "snapshot", "take", "two")
put(f"{B}/b", b"x")
run(3, "snapshot", "take", "x" * 63)
os.unlink(f"{B}/c")
eventually(lambda: [kept // MB for kept in column("kept_bytes")] == [3, 1, 1])
kept, was_used = column("kept_bytes"), used()
same(column("kept_bytes", 3), kept)
check(re.search(rf"^total: +{sum(kept)}$", run(1, "show", "snapshots"), re.MULTILINE))
check(re.match(r"DFSD OK: .* reporting, 5.0M kept by snapshots, newest 00:0.:.. old\n", health()), health())
metrics = run(2, "show", "metrics")
for line in "dfsd_snapshots 3\n", f"dfsd_snapshot_kept_bytes {sum(kept)}\n", "\ndfsd_snapshot_age_seconds ":
    check(line in metrics, line)
run(1, "snapshot", "drop", "one")
eventually(lambda: column("kept_bytes") == kept[1:])
eventually(lambda: abs(was_used - used() - kept[0]) < 16384)
run(1, "snapshot", "drop", "x" * 63)
eventually(lambda: column("name") == ["two"])
same(show()["kept_bytes"] // MB, 2)

# Only root may change them.
os.chmod(f"{CLUSTER}/n1", 0o755)
user = [shutil.copy(f"{BIN}/dfsctl", CLUSTER), *dfsctl(1)[1:]]
for words in "show snapshots", "snapshot take a", "snapshot drop two", "snapshot every 1h keep 1":
    done = subprocess.run(user + words.split(), user=65534, group=0, capture_output=True,
                          check=False)
    same(b"need root" in done.stderr, not words.startswith("show"), done)

# A schedule takes one snapshot at once, and no more while nothing changes.
def scheduled(n=2):
    time.sleep(0.03)
    return [s for s in show(n)["snapshots"] if s["period"] and s["state"] != "dropping"]

def changes_until(n, truth):
    def step():
        os.utime(f"{MOUNTS[n - 1]}/b")
        return truth()
    eventually(step)

run(1, "snapshot", "every", "1s", "keep", 2)
eventually(scheduled)
[first] = scheduled()
check(re.fullmatch(r"1s-\d{8}T\d{6}Z", first["name"]), first)
eventually(lambda: show()["newest_age"] >= 2 or time.sleep(0.1))
same(scheduled(), [first])

# Retention spares a pinned snapshot until its reader ends, and a named one for ever.
reader = export(2, "-f", first["name"])
refused(3, "snapshot in use", "snapshot", "drop", first["name"])
seen = set()
changes_until(2, lambda: seen.update(s["index"] for s in scheduled()) or len(seen) >= 4)
eventually(lambda: column("state") == ["ready", "in use", "ready", "ready"])
end(reader)
eventually(lambda: column("state") == ["ready"] * 3 and column("name")[0] == "two")

# The next leader continues the schedule, and drops the temporary snapshot of the dead one.
run(1, "snapshot", "every", "1s", "keep", 100)
dead = leader()
here = dead % 3 + 1
reader = export(dead)
check("temporary" in column("state", here))
die(dead)
killed = time.time()
changes_until(here, lambda: sum(s["time"] > killed for s in scheduled(here)) >= 2)
end(reader)
ctl("start", dead)
ctl("wait", dead)
eventually(lambda: set(column("state")) == {"ready"})
times = [s["time"] for s in scheduled()]
same(times, sorted(set(times)), "two in one period")

# Ending a schedule leaves its snapshots.
names = column("name")
run(3, "snapshot", "every", "1s", "keep", 0)
same(show()["schedules"], [])
same(column("name")[:len(names)], names)

# At the limit a schedule raises an alarm, until there is room.
count = show()["count"]
for n in range(count, 256):
    run(2, "snapshot", "take", n)
fill(1)
same(advice(refusal(1, "snapshot", "take", "more"), "limit of {} reached: drop a snapshot"), ("256",))
run(1, "snapshot", "drop", 254)
eventually(lambda: "254" not in column("name"))
run(1, "snapshot", "take", "more")
run(1, "snapshot", "every", "24h", "keep", 2)
eventually(lambda: re.match(r"DFSD WARNING: 0 critical, 1 warning.*\n.*limit of 256", health()))
check("limit of 256" in run(1, "status"))
remedy(1, "snapshot", "drop some with dfsctl snapshot drop")
run(1, "snapshot", "drop", 255)
eventually(lambda: re.fullmatch(r"1d-\d{8}T0000Z", column("name")[-1]))
healthy(1, 2, 3)
run(1, "snapshot", "every", "1d", "keep", 0)

# With all of its snapshots, a schedule continues at the limit.
own = [s["index"] for s in scheduled() if s["period"] == 1]
run(1, "snapshot", "every", "1s", "keep", len(own))
changes_until(2, lambda: scheduled()[-1]["period"] == 1)
for period in "1m", "1h", "1w":
    run(1, "snapshot", "every", period, "keep", 1)
refused(1, "at most 4 schedules", "snapshot", "every", "2w", "keep", 1)

# A command that has ended no longer uses its snapshot, although its node is far from the leader.
for period in "1s", "1m", "1h", "1w":
    run(1, "snapshot", "every", period, "keep", 0)
near = leader()
far = near % 3 + 1
if b"net=netns" in get(f"{CLUSTER}/cluster"):
    ctl("far", "100", far)
READERS = (
    (0, "export", "-f", "{}", "/b"),
    (1, "export", "-f", "{}", "/missing"),
    (0, "snapshot", "diff", "{}", "{}"),
    (0, "snapshot", "restore", "-n", "{}", "/b"),
    (0, "mirror", "-f", "{}", "/", f"{CLUSTER}/mirror"),
)
for number, (status, *words) in enumerate(READERS):
    name = str(253 - number)
    command = dfsctl(far, *(word.replace("{}", name) for word in words))
    same(subprocess.run(command, stdout=subprocess.DEVNULL, check=False).returncode, status, words)
    run(near, "snapshot", "drop", name)

# Without a quorum the list is still shown.
ctl("stop", 1, 3)
eventually(lambda: subprocess.run(dfsctl(2, "status"), capture_output=True, check=False).returncode)
done = subprocess.run(dfsctl(2, "show", "snapshots"), capture_output=True, text=True, check=False)
check(done.returncode == 0 and "\ntwo " in done.stdout and "not current" in done.stderr, done)
