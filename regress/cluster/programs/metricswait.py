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

"""metricswait.py: dfsctl show requests and the log of slow requests say what a request waits
for."""

# setup: [ "$(uname -s)" = Linux ] || skip "needs file locks"
# setup: command -v strace >/dev/null || echo "SKIPPED: $NAME: no strace: a slow disk is not tested"
# cluster_up 3 -o "ahead yes" -g "log slow 0"
# time limit: 4 * LIMIT

import errno
import fcntl
import json
import os
import re
import shutil
import subprocess
import threading
import time

from lockers import ctl, dfsctl, pids_of
from nodes import (
    CLONE_FILES,
    CLUSTER,
    A,
    B,
    C,
    Filler,
    check,
    eventually,
    get,
    libc,
    put,
    retry,
    same,
    tries,
)


def log_slow(n, millis):
    conf = f"{CLUSTER}/n{n}/conf"
    put(conf, re.sub(rb"log slow \d+", b"log slow %d" % millis, get(conf)), os.O_TRUNC)
    subprocess.check_output(dfsctl(n, "reload"))

def logged(n, pattern):
    return re.findall(pattern, get(f"{CLUSTER}/n{n}/log").decode())

def requests(n):
    time.sleep(0.02)
    return json.loads(subprocess.check_output(dfsctl(n, "-j", "show", "requests")))["requests"]

def waits(n, **want):
    return [r for r in requests(n) if want.items() <= r.items()]

def as_nobody(*command):
    return subprocess.Popen(command, user=65534, stdout=subprocess.DEVNULL)

def transfer(n):
    retry(lambda: subprocess.run(dfsctl(n, "transfer", str(n)), capture_output=True,
                                 check=False).returncode == 0, "transfer")

def changers(paths):
    """Opens each file in a thread, which changes its mode once the returned event is set."""
    opened, go = threading.Barrier(len(paths) + 1), threading.Event()
    def change(path):
        # A child process must not inherit the file: its close would wait too.
        same(libc.unshare(CLONE_FILES), 0)
        fd = os.open(path, os.O_RDWR)
        opened.wait()
        go.wait()
        os.fchmod(fd, 0o600)
    threads = [threading.Thread(target=change, args=(path,)) for path in paths]
    for thread in threads:
        thread.start()
    opened.wait()
    return go, threads

os.chmod(A, 0o777)
put(f"{A}/secret-name", os.urandom(8192))
ino = os.stat(f"{A}/secret-name").st_ino

# A wait for a lock is shown, but it is not slow.
holder = os.open(f"{A}/secret-name", os.O_RDWR)
fcntl.flock(holder, fcntl.LOCK_EX)
waiter = as_nobody("flock", f"{B}/secret-name", "true")
eventually(lambda: waits(2, mount=B, operation="lock", inode=ino, uid=65534, waits_for="lock", node=None))
table = subprocess.check_output(dfsctl(2, "show", "requests"), text=True)
check(re.search(rf"^{B} +lock +{ino} +65534 +\d+\.\d{{3}}  lock$", table, re.MULTILINE), table)
log_slow(2, 300)
eventually(lambda: waits(2, operation="lock")[0]["seconds"] > 1)
os.close(holder)
same(waiter.wait(), 0)
eventually(lambda: not requests(2))

# A read of a backing file, which raftd does not see.
def read_is_shown():
    """A read may end before dfsctl has looked."""
    reader = as_nobody("dd", f"if={B}/secret-name", "iflag=direct", "bs=4k", "count=1", "status=none")
    shown = []
    while reader.poll() is None and not shown:
        shown = waits(2, operation="read", inode=ino, uid=65534, waits_for="disk")
    same(reader.wait(), 0)
    return shown

if shutil.which("strace"):
    log_slow(2, 301)
    fused = re.search(rb"fused\D*(\d+)", pids_of(2))[1].decode()
    strace = subprocess.Popen(["strace", "-f", "-o", "/dev/null", "-p", fused, "-e", "trace=pread64,preadv2",
                               "-e", "inject=pread64,preadv2:delay_enter=2000000"], stderr=subprocess.PIPE)
    try:
        check(b"attached" in strace.stderr.readline(), "strace")
        eventually(read_is_shown)
    finally:
        strace.terminate()
        strace.wait()
    eventually(lambda: logged(2, rf"mount {B}: slow request: read, inode {ino}, uid 65534: waited \d+ ms for disk\n"))
eventually(lambda: not requests(2))
same(logged(2, "slow request: lock"), [])

# The holder of a delegation hangs.  It may just have returned the delegation.
def holder_is_named(attempt):
    transfer(3)
    log_slow(2, 310 + attempt)
    filler = Filler(f"{A}/tree{attempt}")
    ctl("pause", 1)
    try:
        maker, named = subprocess.Popen(["mkdir", f"{B}/tree{attempt}/other"]), []
        while maker.poll() is None and not named:
            named = waits(2, uid=0, waits_for="delegation", node=1)
        same(maker.wait(), 0)
    finally:
        ctl("resume", 1)
    filler.stop()
    return named
check(any(map(holder_is_named, tries(range(3), "naming the holder"))), "the holder is not named")
eventually(lambda: logged(2, r"uid 0: waited \d+ ms for delegation of node 1\n"))

# Without a majority a request is logged while it still waits.
ctl("wait", 1)
go, (changer,) = changers([f"{C}/secret-name"])
transfer(3)
log_slow(3, 200)
ctl("pause", 1, 2)
try:
    go.set()
    eventually(lambda: logged(3, rf"setattr, inode {ino}, uid 0: unfinished, has waited \d+ ms for (commit|election)\n"))
    check(waits(3, operation="setattr", inode=ino))
finally:
    ctl("resume", 1, 2)
changer.join()
ctl("wait", 1, 2, 3)

# The paused holder may have lost changes, which the next fsync on its mount must then report.
try:
    put(f"{A}/synced", b"")
except OSError as e:
    same(e.errno, errno.EIO)
    check(logged(1, r"tree\d"), "EIO without lost changes")

# Ten lines, and then a count.  A new limit ends the minute early.
same(logged(1, "slow request"), [], "the log is off")
for n in range(25):
    put(f"{A}/file{n}", b"")
go, threads = changers([f"{A}/file{n}" for n in range(25)])
log_slow(1, 1)
ctl("pause", 2, 3)
try:
    go.set()
    eventually(lambda: sum(r["seconds"] > 0.01 for r in waits(1, operation="setattr")) == 25)
finally:
    ctl("resume", 2, 3)
for changer in threads:
    changer.join()
log_slow(1, 0)
eventually(lambda: logged(1, r"slow requests: \d+ more messages omitted"))
same(len(logged(1, "slow request:")), 10)
check(int(logged(1, r"(\d+) more messages")[0]) >= 15)

for n in (1, 2, 3):
    same(logged(n, "slow.*secret-name"), [])
    eventually(lambda n=n: not requests(n), n)
