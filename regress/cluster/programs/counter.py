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

"""counter.py: three nodes increment one counter by conditional put while leaders are killed.
Each update is counted once if it was acknowledged, never if it was refused, and at most once
if its outcome is unknown.  ROUNDS is the number of kills."""

# cluster_up 3
# setup: export ROUNDS="${ROUNDS:-5}"
# time limit: 1800

import collections
import os
import subprocess
import threading

from files import attempt, does, refuses, used
from lockers import ctl, dfsctl, leader
from nodes import check, eventually, same

# The file has the count, and then the name of each update, by which an unknown one can be found.
does(1, "put", "/counter", data=b"0")
status_of, stops = {}, threading.Event()

def increment(node):
    for number in range(1 << 60):
        if stops.is_set():
            return
        read = attempt(node, "get", "-v", "/counter")
        if read.returncode != 0:
            stops.wait(0.05)
            continue
        count, *names = read.stdout.split()
        name = f"{node}.{number}".encode()
        data = b" ".join([b"%d" % (int(count) + 1), *names, name])
        status_of[name] = attempt(node, "put", "-c", read.stderr.strip(), "/counter", data=data).returncode

def goes_on():
    def done():
        return list(status_of.values()).count(0)
    want = done() + 15
    eventually(lambda: done() >= want)

threads = [threading.Thread(target=increment, args=(node,), daemon=True) for node in (1, 2, 3)]
for thread in threads:
    thread.start()
for _ in range(int(os.environ["ROUNDS"])):
    goes_on()
    victim = leader()
    ctl("kill", victim)
    goes_on()
    ctl("start", victim)
    ctl("wait", victim)
stops.set()
for thread in threads:
    thread.join()

count, *names = does(1, "get", "/counter").split()
statuses = collections.Counter(status_of.values())
print(f"counter {int(count)}; exit statuses: {dict(sorted(statuses.items()))}")
same((int(count), len(set(names))), (len(names), len(names)))
same([name for name in names if status_of[name] not in (0, 3)], [])
same([name for name, status in status_of.items() if status == 0 and name not in names], [])
check(statuses[2] > 0 and set(statuses) <= {0, 1, 2, 3})
eventually(lambda: used(1)[1] == 2, "a staged file is left")
does(1, "verify")

# The node dies while its transaction waits for a majority.
alone = leader()
others = [node for node in (1, 2, 3) if node != alone]
does(alone, "put", "/doubt")
ctl("pause", *others)
child = subprocess.Popen(dfsctl(alone, "rm", "/doubt"), stderr=subprocess.PIPE)
eventually(lambda: b"no quorum" in attempt(alone, "status").stdout)
# From now on nothing is proposed, so the outcome is known.
for words in (["put", "/counter"], ["rm", "/counter"], ["get", "/counter"], ["ls"]):
    refuses(1, "no quorum", alone, *words)
ctl("kill", alone)
check(b"unknown whether the change was committed" in child.communicate()[1])
same(child.returncode, 3)
ctl("resume", *others)
eventually(lambda: attempt(others[0], "get", "/counter").stdout.split() == [count, *names])
