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

# cluster_up 3 -g "lock lease 5"
"""Two builds of SQLite write one database in WAL mode from all nodes: first without an error, then
through kills and cuts.  No committed row is lost, and every reader sees a consistent state.

TRANSACTIONS is the least number of commits, and SEED chooses the operations and the faults."""

import contextlib
import errno
import itertools
import multiprocessing
import os
import random
import signal
import sqlite3
import sys
import traceback

from lockers import TAKES_OVER, TOP, ctl, die
from nodes import CLUSTER, KERNEL, LIMIT, MOUNTS, A, check, eventually, libc, same, skip

if not KERNEL:
    skip("the kernel sends no lock requests")
# It is built with SQLITE_ENABLE_SETLK_TIMEOUT, and takes its locks in another order.
sys.path.append(f"{TOP}/target/tools/apsw")
try:
    import apsw
except ImportError:
    skip("no apsw")
check("ENABLE_SETLK_TIMEOUT" in apsw.compile_options)

TRANSACTIONS = int(os.environ.get("TRANSACTIONS", "300"))
SEED = int(os.environ.get("SEED", "1"))
CHECKPOINTS = ("passive", "full", "restart", "truncate")
# SQLITE_BUSY, SQLITE_READONLY, SQLITE_IOERR, SQLITE_CANTOPEN and SQLITE_PROTOCOL.
OUTAGE_ERRORS = (5, 8, 10, 14, 15)
SQLITE_CORRUPT = 11
COMMITS = f"{CLUSTER}/commits"
# No lock protects these, since a killed worker would keep it.
has_faults, must_stop, acknowledged = (multiprocessing.RawValue("q") for _ in range(3))


def connect(mount, build):
    if build is sqlite3:
        return sqlite3.connect(f"{mount}/db/load", isolation_level=None, timeout=LIMIT)
    db = apsw.Connection(f"{mount}/db/load", flags=apsw.SQLITE_OPEN_READWRITE)
    db.set_busy_timeout(1000 * LIMIT)
    return db


def count_rows(db):
    """Checks that the tables agree, and are no older than a commit that has returned."""
    least = acknowledged.value
    query = "select (select count(*) from rows), (select n from total)"
    ((rows, total),) = db.execute(query).fetchall()
    check(least <= rows == total, least, rows, total)
    return total


def transact(db, rng, commits):
    if rng.random() < 0.3:
        count_rows(db)
    elif rng.random() < 0.05:
        db.execute(f"pragma wal_checkpoint({rng.choice(CHECKPOINTS)})").fetchall()
    else:
        key, size = rng.getrandbits(62), rng.choice((10, 10, 3000, 20000))
        db.execute("begin immediate")
        total = count_rows(db) + 1
        db.execute("insert into rows values(?, ?)", (total, key))
        db.execute("replace into blobs values(?, randomblob(?))", (key % 200, size))
        db.execute("update total set n = ?", (total,))
        db.execute("commit")
        os.write(commits, b"%d %d\n" % (total, key))
        acknowledged.value = total


def code_of(error):
    return (getattr(error, "sqlite_errorcode", None) or getattr(error, "result", 0)) & 0xFF


def has_lost_lock():
    """Whether a descriptor of this process fails every read."""
    for fd in range(3, 256):
        try:
            os.pread(fd, 1, 0)
        except OSError as e:
            if e.errno == errno.EIO:
                return True
    return False


@contextlib.contextmanager
def connection(mount, build):
    """SQLite reports a failed read as corruption.  That is excused only after a lost lock."""
    with contextlib.closing(connect(mount, build)) as db:
        try:
            yield db
        except (sqlite3.Error, apsw.Error) as e:
            if has_faults.value and code_of(e) == SQLITE_CORRUPT and has_lost_lock():
                os._exit(2)
            raise


def work(mount, build, seed):
    """Ends with 2 after an error that a fault excuses.  So does a service, to be restarted."""
    rng, commits = random.Random(seed), os.open(COMMITS, os.O_WRONLY | os.O_APPEND)
    os.setuid(65534)
    try:
        while not must_stop.value:
            with connection(mount, build) as db:
                db.execute(f"pragma wal_autocheckpoint={rng.choice((20, 1000))}").fetchall()
                for _ in range(rng.choice((1, 10, 100))):
                    if not must_stop.value:
                        transact(db, rng, commits)
    except (sqlite3.Error, apsw.Error) as e:
        if has_faults.value and code_of(e) in OUTAGE_ERRORS:
            os._exit(2)
        traceback.print_exc()
        os._exit(1)


def committed():
    with open(COMMITS) as lines:
        return [tuple(map(int, line.split())) for line in lines if line.endswith("\n")]


def start(mount, build):
    args = (mount, build, rng.getrandbits(64))
    workers[mount, build] = multiprocessing.Process(target=work, args=args, daemon=True)
    workers[mount, build].start()


def check_exit(worker):
    excused = (2, -signal.SIGKILL, -signal.SIGBUS) if has_faults.value else ()
    check(worker.exitcode in (0, *excused), worker.exitcode)


def await_commits(count):
    def has_grown(before):
        for key, worker in list(workers.items()):
            if not worker.is_alive() and os.path.ismount(key[0]):
                check_exit(worker)
                start(*key)
        return os.path.getsize(COMMITS) > before

    target = len(committed()) + count
    while len(committed()) < target:
        size = os.path.getsize(COMMITS)
        eventually(lambda size=size: has_grown(size), "no commit")


def write_back(node):
    """The kernel would otherwise write the index back only after minutes."""
    fd = os.open(MOUNTS[node - 1], os.O_RDONLY)
    libc.syncfs(fd)
    os.close(fd)


def kill_worker(node):
    workers[MOUNTS[node - 1], rng.choice((sqlite3, apsw))].kill()


def kill_raftd(node):
    ctl("kill", "-r", node)


def kill_fused(node):
    ctl("kill", "-f", node)


def kill_node(node):
    die(node)
    await_commits(5)
    # On the dead mount, a worker can retry its lock for the whole busy timeout.
    for build in sqlite3, apsw:
        workers[MOUNTS[node - 1], build].kill()
    ctl("start", node)


def cut(node):
    ctl("cut", node)
    await_commits(5)
    ctl("heal")


rng, workers = random.Random(SEED), {}
open(COMMITS, "w").close()
os.mkdir(f"{A}/db")
with contextlib.closing(connect(A, sqlite3)) as db:
    db.executescript("""pragma journal_mode=wal; create table rows(n integer primary key, key);
        create table blobs(n integer primary key, data);
        create table total(n); insert into total values(0)""")
for path in "db", "db/load":
    os.chown(f"{A}/{path}", 65534, 65534)
for key in itertools.product(MOUNTS, (sqlite3, apsw)):
    start(*key)
while len(committed()) < TRANSACTIONS // 3:
    await_commits(10)
    write_back(rng.randint(1, 3))

has_faults.value = 1
faults = [kill_worker, kill_raftd, kill_node, cut] + [kill_fused] * TAKES_OVER
rounds = 0
while len(committed()) < TRANSACTIONS or not rounds:
    rounds += 1
    for fault in rng.sample(faults, len(faults)):
        node = rng.randint(1, 3)
        write_back(node)
        await_commits(3)
        fault(node)
        ctl("wait", 1, 2, 3)
        await_commits(min(TRANSACTIONS // 10, 150))

must_stop.value = 1
for worker in workers.values():
    worker.join(2 * LIMIT)
    check_exit(worker)
for mount in MOUNTS:
    with contextlib.closing(connect(mount, sqlite3)) as db:
        same(db.execute("pragma integrity_check").fetchall(), [("ok",)])
        count_rows(db)
        same(set(committed()) - set(db.execute("select n, key from rows")), set())
print(f"{len(committed())} commits, {rounds * len(faults)} faults")
