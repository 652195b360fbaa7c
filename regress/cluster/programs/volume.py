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

"""volume.py: what a node keeps of a service that it has lost: no change, descriptor or address.
Locks in a volume are local, and other mounts cannot take them."""

# The other mounts outlast the cut, so that they can lose nothing except by the service.
# cluster_up 3 -g "lock lease 600" -o "wait yes" -o "timeout 600" -o "ahead no"
# time limit: 4 * LIMIT
# setup: grep -q '^net=netns' "$CLUSTER/cluster" || skip "no network namespaces"

import errno
import fcntl
import json
import mmap
import os
import signal
import sqlite3
import subprocess
import threading

from advice import advice, healthy, refusal, remedy
from files import command, does
from nodes import MOUNTS, A, B, check, eventually, fails, get, put, same
from restarts import Worker, ctl, logged, pids
from services import (
    ADDRESS,
    ADDRESS6,
    addresses,
    block,
    configure,
    events,
    is_mounted,
    service_pid,
    shows,
    told,
    volume,
)

BOTH = {ADDRESS, ADDRESS6}
DEAD = (errno.ENOTCONN, errno.ECONNABORTED)


def entries():
    return json.loads(does(1, "-j", "status"))["applied"]


def neighbour(address):
    """The hardware address that node 3 has for this one."""
    return json.loads(ctl("exec", 3, "ip", "-j", "neighbour", "show", address))[0]["lladdr"]


def hardware(node):
    return json.loads(ctl("exec", node, "ip", "-j", "link", "show", "eth0"))[0]["address"]


def back_on_1():
    ctl("wait", 1)
    shows(2, standbys=[1])
    does(2, "service", "move", "db", "1")
    same((addresses(1), addresses(2), is_mounted(2)), (BOTH, set(), False))


def moves_to_2():
    """Node 1 must have no address from the moment at which node 2 has one."""
    eventually(lambda: addresses(2))
    same(addresses(1), set())
    shows(2, state="running", node=2)


def writes_under_lock(path):
    fd = os.open(path, os.O_WRONLY)
    fcntl.flock(fd, fcntl.LOCK_EX)
    while True:
        os.pwrite(fd, b"mine", 0)
        os.fsync(fd)
        yield


def try_lock(path):
    with open(path, "rb") as file:
        fcntl.flock(file, fcntl.LOCK_SH)


os.makedirs(f"{A}/db/sub")
put(f"{A}/db/sub/file", b"old!")
put(f"{A}/outside", b"")

# The service waits for the locks that others have on its files.
with open(f"{B}/db/sub/file", "rb") as locked:
    fcntl.flock(locked, fcntl.LOCK_SH)
    for node in (1, 2):
        addressed = (f"address {ADDRESS}/24", f"address {ADDRESS6}/64 interface eth0")
        configure(node, block(node, "lease 6", f"priority {9 - node}", "timeout 3600", *addressed))
    remedy(3, "service", "end the program that holds the lock: see dfsctl show locks")
    same(events(), [])
shows(3, state="running", node=1, standbys=[2])
same((addresses(1), addresses(2)), (BOTH, set()))

# Locks cost no commit there, and other mounts get none on those files.
database = sqlite3.connect(f"{volume(1)}/sqlite", isolation_level=None)
database.execute("CREATE TABLE rows (n)")
database.execute("INSERT INTO rows VALUES (1)")
same(json.loads(does(1, "-j", "show", "locks"))["locks"], [])
before = entries()
for number in range(20):
    database.execute("INSERT INTO rows VALUES (?)", (number,))
print("log entries for an SQLite insert:", (entries() - before) / 20)
database.close()
for mount in MOUNTS:
    same(get(f"{mount}/db/sub/file"), b"old!")
    fails(errno.ENOLCK, try_lock, f"{mount}/db/sub/file")
    try_lock(f"{mount}/outside")
for path in ("/db", "/db/sub/file"):
    advice(refusal(2, "lock", path, "true"), "belongs to a service: see dfsctl show services")
does(2, "service", "stop", "db")
try_lock(f"{B}/db/sub/file")
does(2, "lock", "/db", "true")
same(addresses(1), set())
does(2, "service", "start", "db")

# The holder is cut off with changes of each kind under way, and its stop command hangs.
for address in BOTH:
    ctl("exec", 3, "ip", "neighbour", "replace", address, "dev", "eth0", "lladdr", hardware(1), "nud", "stale")
bystander = Worker(writes_under_lock, f"{A}/outside")
bystander.goes_on()
fd = os.open(f"{volume(1)}/sub/file", os.O_RDWR)
put(f"{volume(1)}/mapped", b"old!")
mapped = os.open(f"{volume(1)}/mapped", os.O_RDWR)
mapping = mmap.mmap(mapped, 4)
errors = []


def attempts(call, *args):
    try:
        call(*args)
    except OSError as e:
        errors.append(e.errno)


with told("stop.hangs", 1):
    ctl("cut", 1)
    mapping[:] = b"late"
    os.pwrite(fd, b"late", 0)
    calls = [(os.fsync, fd), (os.mkdir, f"{volume(1)}/late")]
    waiting = [threading.Thread(target=attempts, args=call) for call in calls]
    for thread in waiting:
        thread.start()
    moves_to_2()
    eventually(lambda: len(errors) == len(calls), "a call still waits")
    check(set(errors) <= set(DEAD), errors)
    for address in BOTH:
        eventually(lambda address=address: neighbour(address) == hardware(2), "not announced", address)
    put(f"{volume(2)}/sub/file", b"new!")
    ctl("heal")
    ctl("wait", 1)
    shows(1, node=2, standbys=[])
    remedy(1, "service", "wait; if it persists, end the processes of the service on that node", of=1)
    bystander.goes_on()
back_on_1()
same(shows(1)["last_failure"]["what"], "lease ended")
fails(DEAD, os.pwrite, fd, b"late", 0)
fails(DEAD, mapping.flush)
same([get(f"{B}/{name}") for name in ("db/sub/file", "db/mapped", "outside")], [b"new!", b"old!", b"mine"])
check(not os.path.exists(f"{B}/db/late"))
bystander.finish()

# One process of dfsd on the holder is frozen, or killed.
(raftd,) = pids(1, "raftd")
os.kill(raftd, signal.SIGSTOP)
moves_to_2()
eventually(lambda: not is_mounted(1))
os.kill(raftd, signal.SIGCONT)
back_on_1()

ctl("kill", "-p", 1)
moves_to_2()
eventually(lambda: [word for word, node in events() if node == 1][-1] == "stop", "not stopped")
ctl("start", 1)
back_on_1()

starts = events().count(("start", 1))
os.kill(service_pid(1), signal.SIGKILL)
eventually(lambda: shows(3)["node"] == 2 or events().count(("start", 1)) > starts)
if shows(3, state="running")["node"] == 2:
    back_on_1()

# The parent ends the volume if the service process cannot.
frozen = service_pid(1)
os.kill(frozen, signal.SIGSTOP)
try:
    eventually(lambda: not is_mounted(1))
    shows(2, state="running", node=2)
finally:
    os.kill(frozen, signal.SIGCONT)
back_on_1()

# Nothing ends the volume while the parent is frozen too, so the log must refuse its changes.
(parent,) = pids(1, "parent")
fd = os.open(f"{volume(1)}/sub/file", os.O_RDWR | os.O_SYNC)
frozen = (parent, service_pid(1))
for pid in frozen:
    os.kill(pid, signal.SIGSTOP)
try:
    shows(2, state="running", node=2)
    fails(errno.EIO, os.pwrite, fd, b"late", 0)
    fails(errno.EIO, os.mkdir, f"{volume(1)}/late")
    put(f"{A}/outside", b"fine")
    eventually(lambda: not addresses(1), "the kernel keeps the address")
finally:
    for pid in frozen:
        os.kill(pid, signal.SIGCONT)
back_on_1()
same(get(f"{volume(1)}/sub/file"), b"new!")

# A planned move waits for a stop that hangs only until the timeout.
configure(1, block(1, "lease 6", "timeout 2", *addressed))
with told("stop.hangs", 1):
    move = subprocess.Popen(command(3, "service", "move", "db", "2"), stderr=subprocess.PIPE)
    moves_to_2()
    check(b"node 1: stop failed: timeout" in move.communicate()[1])
    eventually(lambda: logged(1, "has not ended: stopping it again") > 1)
    shows(2, standbys=[])

# An address that the machine has by other means is neither taken nor removed.
shows(2, standbys=[1])
ctl("exec", 1, "ip", "address", "add", f"{ADDRESS}/24", "dev", "eth0")
check("node 1: address failed" in refusal(3, "service", "move", "db", 1))
shows(3, state="running", node=2)
same(addresses(1), {ADDRESS})
check(logged(1, "already in use on eth0"))
does(3, "service", "start", "db")
healthy(1, 2, 3)
