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

"""sqlite.py: SQLite in WAL mode loses no committed row, whichever mounts use it or fail."""

# setup: [ "$(uname -s)" = Linux ] || skip "the kernel sends no lock requests"
# setup: python3 -c "import sqlite3" || skip "no SQLite"
# cluster_up 3 -g "lock lease 5"
# setup: mount_more 1 "$CLUSTER/second" ""
# setup: mount_more 1 "$CLUSTER/short" "timeout 3"
# time limit: 200

import contextlib
import errno
import mmap
import os
import select
import sqlite3
import subprocess

import restarts
from databases import BUSY, IOERR, Client, create, insert_when_free, must_refuse
from files import attempt
from lockers import TAKES_OVER, Locker, ctl, dfsctl, die, end_all, must_wait, shown
from nodes import CLUSTER, LIMIT, A, B, C, check, eventually, fails, processes, same

os.mkdir(f"{A}/db")
os.chmod(f"{A}/db", 0o777)

# A transaction that writes excludes other mounts until it ends.
first = create(A, "turns")
first.must("replace")
first.must("sql", "begin immediate")
must_refuse(f"{CLUSTER}/second", "turns")
faults = [lambda: ctl("kill", "-r", 1), lambda: subprocess.run(dfsctl(1, "restart"), check=True)]
faults += [lambda: ctl("kill", "-f", 1)] * TAKES_OVER
for fault in faults:
    fault()
    first.verify()
    must_refuse(B, "turns")
    first.insert()
second = Client(B, "turns")
second.ask("sql", "select count(*) from t")
turn = {(1, "exclusive", True), (2, "shared", False)}
eventually(lambda: {(r["node"], r["kind"], r["held"]) for r in shown(3) if not r["pid"]} == turn)
first.insert()
check(second.is_silent(), "does not wait")
first.must("sql", "commit")
same(second.answer(), str(len(second.rows)))

# Connections that stay open take turns, whichever mount has restarted since its last turn.
for fault in faults:
    insert_when_free(second)
    fault()
    insert_when_free(first.verify())
    fault()
    second.verify()
first.close()
insert_when_free(second).end()

# Readers share a database, also with the log of a killed writer and without write access.
readers = [Client(mount, "turns", "ro").verify() for mount in (A, B)]
readers.append(Client(C, "turns", "ro&readonly_shm=1").verify())
for reader in readers:
    reader.close()
readers = [Client(mount, "turns") for mount in (A, B, C)]
for reader in readers:
    reader.must("sql", "begin")
    reader.verify()
# A write to the log needs the guard, whichever locks have preceded it.
log = Locker(f"{A}/db/turns-wal")
log.must("write", "frame", want="EIO")
log.end()
readers[0].insert(want=BUSY)
for reader in readers:
    reader.verify().must("sql", "commit")
for reader in readers:
    insert_when_free(reader)

# The last connection checkpoints the rows that it has not seen, and removes the log.
for reader in reversed(readers):
    reader.close()
eventually(lambda: not os.path.exists(f"{A}/db/turns-wal"))
Client(C, "turns").verify().close()

# Of two readers that both begin to write, one is refused at once and the other succeeds.
rivals = [Client(mount, "turns") for mount in (A, B)]
for rival in rivals:
    rival.must("sql", "begin")
    rival.verify()
for rival in rivals:
    rival.ask("sql", "update t set data = 0")
for _ in rivals:
    ready = select.select([rival.answer_r for rival in rivals], [], [], LIMIT)[0]
    rival = next(rival for rival in rivals if rival.answer_r in ready)
    same(rival.answer(), BUSY if len(rivals) > 1 else "ok")
    rival.must("sql", "commit")
    rivals = [other for other in rivals if other is not rival]
end_all()

# Idle connections drop their cached pages although the log is empty before and after a change.
idle = [Client(A, "turns").verify() for _ in range(2)]
for _ in range(2):
    writer = Client(B, "turns").insert()
    writer.must("sql", "pragma wal_checkpoint(truncate)", want="0")
    writer.end()
    for client in idle:
        client.verify()

# A commit that has reached only the log is seen by all mounts or by none, and then stays.
here, there = create(A, "killed"), Client(B, "killed")
for fault in [lambda: None] + [lambda: ctl("kill", "-f", 1)] * TAKES_OVER:
    victim = Client(A, "killed")
    victim.must("sql", "begin immediate")
    victim.insert().must("commit_to_log")
    victim.end()
    fault()
    there.verify()
    here.verify().insert()
    there.verify()

# After complete commits, even if the log is emptied, a reader on the writer's mount delays no other.
for statement, result in ("select 0", "0"), ("pragma wal_checkpoint(truncate)", "0"):
    here.insert().must("sql", statement, want=result)
    here.must("sql", "begin")
    here.verify()
    there.verify()
    here.must("sql", "commit")
here.close()
there.close()

# A reader with its index in memory still needs the frames that another mount has checkpointed.
checkpointer = create(B, "memory")
checkpointer.must("sql", "pragma wal_checkpoint(full)", want="0")
reader = Client(A, "memory", "ro&readonly_shm=1")
reader.must("sql", "begin")
reader.must("sql", "select count(*) from sqlite_master", want="1")
writer = Client(A, "memory")
writer.must("sql", "create table other as select zeroblob(50000)")
reader.verify().close()
writer.close()
checkpointer.verify().close()

# Until the index is rebuilt, a checkpoint cannot take a lock that the holder of WRITE needs for that.
Client(B, "turns").insert().close()
log, writer, checkpointer = (Locker(f"{C}/db/turns-{suffix}") for suffix in ("wal", "shm", "shm"))
writer.must("lock", "ex", 120, 1)
checkpointer.must("lock", "ex", 121, 1, want="EAGAIN")
writer.must("lock", "un", 120, 1)
checkpointer.must("lock", "ex", 121, 1)
writer.must("lock", "ex", 120, 1, want="EAGAIN")

# F_GETLK finds the lowest of the locks that the mount grants itself, also in a range beyond them.
checkpointer.must("lock", "un", 121, 1)
checkpointer.must("lock", "ex", 126, 2)
checkpointer.must("lock", "sh", 124, 2)
same(writer.do("test", "ex", 123, 5), "sh 124 2 0")
same(writer.do("test", "sh", 123, 5), "ex 126 2 0")
same(writer.do("test", "ex", 125, 1), "sh 124 2 0")
same(writer.do("test", "ex", 123, 1), "un")
checkpointer.must("lock", "ex", 200, 1)
same(writer.do("test", "ex", 0, 0), "sh 124 2 0")
checkpointer.must("lock", "ex", 10, 1)
same(writer.do("test", "ex", 0, 0), f"ex 10 1 {checkpointer.pid}")
same(checkpointer.do("test", "ex", 120, 8), "un")
for locker in checkpointer, writer, log:
    locker.end()

# The log is reused after a checkpoint, even if no mount writes twice in a row.
writers = [Client(mount, "turns") for mount in (B, C)]
for writer in writers:
    writer.must("sql", "pragma wal_autocheckpoint=10", want="10")
for writer in writers * 15:
    writer.insert()
with open(f"{C}/db/turns-wal", "rb") as log:
    frames = len(log.read()) // 4096
check(frames < 20, frames)
idle[0].verify()
end_all()


# Processes on one mount are never refused, and those on several lose nothing.
def work(mount, timeout):
    rows = 0
    while rows < 4:
        db = sqlite3.connect(f"{mount}/db/many", isolation_level=None, timeout=timeout)
        try:
            db.execute("insert into t values(0, 0)")
            rows += 1
        except sqlite3.OperationalError as e:
            check(timeout == 0 and str(e) == BUSY, e)
        db.close()
    return True


create(A, "many").close()
processes(6, lambda _: work(A, LIMIT))
processes(3, lambda n: work((A, B, C)[n], 0))
Client(C, "many").must("sql", "select count(*) from t", want=str(2 + 9 * 4))
end_all()

# A lone user outlasts its node's lease, and a refused writeback of its index, even with a new fused.
lone, waiter = create(A, "lone"), Locker(f"{A}/db/many")
blocker = Locker(f"{B}/db/many")
blocker.must("lock", "ex")
must_wait(waiter, "lock", "ex", 0, 0, True)
ctl("cut", 1)
same(waiter.answer(), "EIO")
eventually(lambda: restarts.logged(1, "no quorum"))
lone.must("drop_index")
ctl("heal")
ctl("wait", 1)
if TAKES_OVER:
    ctl("kill", "-f", 1)
lone.verify().insert().close()
Client(B, "lone").verify()
end_all()

# If an acknowledged write to the log times out, the index that names it is not used again.
unsynced = create(f"{CLUSTER}/short", "unsynced")
unsynced.must("sql", "pragma synchronous=off")
unsynced.must("sql", "begin immediate")
unsynced.must("sql", "insert into t values(-1, zeroblob(3000))")
with restarts.raftd_down(1):
    unsynced.must("sql", "commit")
    unsynced.must("sync_log", want="EIO")
ctl("wait", 1)
unsynced.ask("sql", "select count(*) from t")
unsynced.must_fail()
Client(B, "unsynced").verify()
end_all()

# If more of an index cannot be written back than fused keeps, nobody uses its older state.
os.mkdir(f"{C}/db/full")
os.chmod(f"{C}/db/full", 0o777)
subprocess.run(dfsctl(3, "quota", "-b", "1M", "/db/full"), check=True)
first = create(C, "full/index")
with contextlib.suppress(OSError), open(f"{C}/db/full/index-shm", "r+b") as index:
    index.truncate(36 << 20)
    with mmap.mmap(index.fileno(), 34 << 20, offset=2 << 20) as pages:
        pages.write(b"x" * len(pages))
        fails((errno.EDQUOT, errno.EIO), pages.flush)
subprocess.run(dfsctl(3, "quota", "-b", "100M", "/db/full"), check=True)
Client(C, "full/index").insert(want=IOERR).close()
first.ask("sql", "insert into t values(-1, 0)")
Client(A, "full/index").verify().close()
first.must_fail()
Client(C, "full/index").verify().close()

# A node that is cut off cannot damage the log: not by a write or a removal that was on its way,
# and not after it has returned.
writing, closing, idle = (create(A, name) for name in ("writing", "closing", "idle"))
unwanted, yielded = create(A, "unwanted"), create(A, "yielded")
usurper = Client(B, "yielded").insert()
for client in writing, idle:
    client.must("sql", "begin")
    client.must("sql", "insert into t values(-1, zeroblob(9000))")
log = Locker(f"{A}/db/idle-wal")
ctl("cut", 1)
writing.ask("sql", "commit")
closing.ask("unlink", "-wal")
successors = [Client(B, name).insert() for name in ("writing", "closing", "idle")]
usurper.close()
ctl("heal")
writing.must_fail()
answer = closing.answer()
check(answer in ("EIO", "EROFS"), answer)
ctl("wait", 1)
probe = Locker(f"{A}/db/many")
eventually(lambda: probe.do("lock", "ex") == "ok")
# The whole node is fenced until its mounts are drained.
eventually(lambda: b"all changes are refused" not in attempt(1, "health").stdout)
log.must("write", "late", want="EIO")
yielded.ask("sql", "insert into t values(-1, 0)")
yielded.must_fail()
idle.ask("sql", "commit")
idle.must_fail()
closing.must("unlink", "-wal", want="EIO")
closing.close()
unwanted.insert().verify().close()
Client(A, "yielded").verify().close()

# The next node waits for a dead one, and rebuilds the index.
for client in successors:
    client.must("sync_index")
    client.insert()
die(2)
for name in "writing", "closing", "idle":
    Client(A, name).insert().verify()
end_all()
