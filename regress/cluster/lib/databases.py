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

"""databases.py: processes with an SQLite connection, for programs that nodes.py runs."""

import contextlib
import ctypes
import itertools
import mmap
import os
import signal
import sqlite3

from lockers import Locker
from nodes import eventually, libc, same

BUSY, IOERR = "database is locked", "disk I/O error"
numbers = itertools.count()
committed = {}


class Client(Locker):
    """An unprivileged process with a connection."""

    def __init__(self, mount, name, mode="rwc"):
        self.rows = committed.setdefault(name, [])
        super().__init__(f"{mount}/db/{name}", mode)

    def open(self, path, mode):
        os.setuid(65534)
        self.path, self.uri = path, f"file:{path}?mode={mode}"
        self.db = self.connect()

    def connect(self):
        return sqlite3.connect(self.uri, uri=True, isolation_level=None, timeout=0)

    def do_sql(self, statement):
        try:
            return next((row[0] for row in self.db.execute(statement).fetchall()), None)
        except sqlite3.Error as e:
            return e

    def do_replace(self):
        """The new connection shares the process's index, and does not probe it."""
        old, self.db = self.db, self.connect()
        self.do_sql("select * from t")
        old.close()

    def do_sync_index(self):
        self.index = os.open(f"{self.path}-shm", os.O_RDWR)
        os.fsync(self.index)

    def do_sync_log(self):
        for fd in os.listdir("/proc/self/fd"):
            with contextlib.suppress(FileNotFoundError):
                if os.readlink(f"/proc/self/fd/{fd}").endswith("-wal"):
                    os.fsync(int(fd))

    def do_drop_index(self):
        """Makes the kernel write the index back, and then read it again."""
        libc.syncfs(self.index)
        with open("/proc/self/maps") as maps:
            for line in [line for line in maps if line.endswith("-shm\n")]:
                start, end = (int(at, 16) for at in line.split()[0].split("-"))
                libc.madvise(ctypes.c_void_p(start), end - start, mmap.MADV_DONTNEED)
        os.posix_fadvise(self.index, 0, 0, os.POSIX_FADV_DONTNEED)

    def do_commit_to_log(self):
        """Leaves the index as it is if SQLite is killed, or fails, while it syncs the log."""
        self.mapping = mmap.mmap(os.open(f"{self.path}-shm", os.O_RDWR), 96)
        header = self.mapping[:]
        self.db.execute("commit")
        self.mapping[:] = header

    def do_unlink(self, suffix):
        os.unlink(self.path + suffix)

    def do_close(self):
        self.db.close()

    def close(self):
        self.must("close")
        self.end()

    def insert(self, want="ok"):
        n = next(numbers)
        self.must("sql", f"insert into t values({n}, zeroblob(3000))", want=want)
        if want == "ok":
            self.rows.append(n)
        return self

    def must_fail(self):
        """The statement fails, or the process faults on a page of the index that it cannot read."""
        if answer := os.read(self.answer_r, 4096).decode():
            same(answer, IOERR)
            self.close()
        else:
            same(os.waitid(os.P_PID, self.pid, os.WEXITED | os.WNOWAIT).si_status, signal.SIGBUS)
            self.end()

    def verify(self):
        self.must("sql", "select group_concat(n) from t", want=",".join(map(str, self.rows)))
        self.must("sql", "pragma integrity_check")
        return self


def create(mount, name):
    """The cluster's copy of the index is valid, but lacks the last row."""
    client = Client(mount, name)
    client.must("sql", "pragma journal_mode=wal", want="wal")
    client.must("sql", "create table t(n, data)")
    client.insert().must("sync_index")
    return client.insert()


def must_refuse(mount, name):
    """Tries to join once; SQLite would repeat that for half a minute."""
    wal, shm = (Locker(f"{mount}/db/{name}-{suffix}") for suffix in ("wal", "shm"))
    shm.must("lock", "sh", 128, 1, want="EAGAIN")
    shm.end()
    wal.end()


def insert_when_free(client):
    """A mount that has just waited in vain does not wait again."""
    eventually(lambda: client.do("sql", "begin immediate") == "ok")
    client.insert().must("sql", "commit")
    return client
