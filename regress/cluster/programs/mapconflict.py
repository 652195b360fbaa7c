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

"""mapconflict.py: health names a file that two mounts change through mappings without write locks,
and no other."""

# setup: [ "$(uname -s)" = Linux ] || skip "needs Linux"
# cluster_up 3
# setup: mount_more 1 "$CLUSTER/n1/second"

import mmap
import os
import subprocess

from advice import healthy, problems, remedy
from databases import Client, create, insert_when_free
from files import attempt, command, does
from lockers import Locker, end_all
from nodes import CLUSTER, A, B, C, check, eventually, get, put, same

SECOND = f"{CLUSTER}/n1/second"
SIZE = 8192


class Mapper(Locker):
    """A process that keeps a shared mapping of its file."""

    def open(self, path, flags):
        super().open(path, flags)
        self.mapping = mmap.mmap(self.fd, SIZE)

    def do_store(self, at, text):
        self.mapping[at:at + len(text)] = text.encode()

    def publish(self, at, text):
        self.must("store", at, text)
        self.must("fsync")


def mappers(name, *mounts):
    """Creates a file, and maps it on each of the mounts."""
    put(f"{A}/{name}", bytes(SIZE))
    return [Mapper(f"{mount}/{name}") for mount in mounts]


def lmdb_users(name, *mounts):
    """Like mappers, with the locks of LMDB.  Its process IDs may be among the changed bytes."""
    users = mappers(name, *mounts)
    for pid, user in enumerate(users, 200):
        user.must("lock", "sh", 0, 1)
        user.must("lock", "ex", pid, 1)
    return users


def conflicts(node):
    """The texts of the warnings, once the node knows all that has been written."""
    for mount in A, B, C:
        put(f"{mount}/barrier", b"x")
    return sorted(problem["text"] for problem in problems(node) if problem["kind"] == "mapping")


def must_warn(places, name):
    """Every node has just this warning."""
    want = [f"mapping: changed without a write lock on {places}: /{name}"]
    for node in 1, 2, 3:
        eventually(lambda node=node: conflicts(node) == want, node, want)


def must_be_quiet(case):
    same(conflicts(3), [], case)
    end_all()
    same(conflicts(3), [], case, "after the exit")


def dismiss():
    end_all()
    conflicts(1)
    for node in 1, 2, 3:
        does(node, "reload")
    same(conflicts(1), [])


def health_for_member(node):
    """The output for an unprivileged user who may use the control socket."""
    program = os.open(command(node)[0], os.O_RDONLY)
    done = subprocess.run(command(node, "health"), executable=f"/proc/self/fd/{program}",
                          pass_fds=[program], user=65534, group="daemon", extra_groups=[],
                          capture_output=True, text=True, check=False)
    os.close(program)
    return done.stdout


with open(f"{CLUSTER}/n3/conf", "a") as conf:
    conf.write("socket group daemon\n")
does(3, "reload")

# Two users of LMDB.  The warning outlasts them, and only root learns the name.
first, second = lmdb_users("secret", A, B)
first.publish(200, "a")
same(conflicts(3), [])
second.publish(201, "b")
must_warn("node 1, node 2", "secret")
end_all()
must_warn("node 1, node 2", "secret")
health = attempt(3, "health")
same(health.returncode, 1)
check(b"node 1, node 2: /secret" in health.stdout, health.stdout)
text = health_for_member(3)
inode = os.stat(f"{A}/secret").st_ino
check(f"node 1, node 2: inode {inode}" in text and "secret" not in text, text)

# The remedy.
remedy(3, "mapping", "stop the programs that map it, check their data, and run them all on one mount; "
                     "then run dfsctl reload on those nodes")
same(get(f"{C}/secret")[200:202], b"ab")
first, second = Mapper(f"{A}/secret"), Mapper(f"{A}/secret")
for node in 1, 2:
    does(node, "reload")
first.publish(200, "c")
second.publish(201, "d")
healthy(1, 2, 3)
end_all()

# Both store the same bytes, so that the second writeback changes nothing.
first, second = lmdb_users("same", A, B)
for user in first, second:
    user.must("store", 8, "1")
for user in first, second:
    user.must("fsync")
must_warn("node 1, node 2", "same")
dismiss()

# The only writebacks are those at the exit, which also releases write locks.
first, second = lmdb_users("exit", B, C)
first.must("store", 64, "a")
first.leave()
second.must("store", 128, "b")
second.leave()
must_warn("node 2, node 3", "exit")
dismiss()

# A short job opens the file after the last writeback of a service.
(service,) = lmdb_users("job", A)
service.publish(64, "a")
job = Mapper(f"{C}/job")
job.must("store", 128, "b")
job.leave()
must_warn("node 1, node 3", "job")
# The service alone does not bring the warning back.
for node in 1, 3:
    does(node, "reload")
service.publish(64, "c")
must_be_quiet("service")

# Two mounts of one node.
first, second = mappers("mounts", A, SECOND)
first.must("store", 64, "a")
first.leave()
second.publish(128, "b")
must_warn(f"node 1 ({A}, {SECOND})", "mounts")
dismiss()

# TDB: each node holds the lock of another hash chain, which does not cover the data.
users = mappers("tdb", A, B, SECOND)
for turn in "abc":
    for chain, user in enumerate(users):
        user.must("lock", "sh", 4, 1)
        user.must("lock", "ex", 168 + 4 * chain, 1)
        user.publish(1000 + chain, turn)
    same(conflicts(3), [], "tdb")
    for chain, user in enumerate(users):
        user.must("store", 2000 + chain, turn)
        user.must("lock", "un", 168 + 4 * chain, 1)
must_be_quiet("tdb")

# Locks on the entire file, which end by an unlock, a downgrade or the exit.
for kind in "flock", "lock":
    users = mappers(kind, A, B)
    for turn, release in enumerate(("un", "sh", None)):
        for at, user in enumerate(users):
            user.must(kind, "ex", *((True,) if kind == "flock" else (0, 0, True)))
            user.must("store", at, str(turn))
            if release:
                user.must(kind, release)
                user.must(kind, "un")
            else:
                user.leave()
    must_be_quiet(kind)

# Each node keeps a lock on its own part of the file.
users = mappers("ranges", A, B)
for turn in "ab":
    for part, user in enumerate(users):
        user.must("lock", "ex", 100 * part, 100)
        user.publish(100 * part, turn)
must_be_quiet("ranges")

# A service moves from mount to mount, each of which has read the file shortly before.
mappers("moves")
for turn, mount in enumerate((A, B, A, SECOND, C, B)):
    service = Mapper(f"{mount}/moves")
    service.publish(turn, "a")
    for reader in A, B, C, SECOND:
        get(f"{reader}/moves")
    service.must("store", 100 + turn, "b")
    service.leave()
    same(conflicts(3), [], "moves", turn)

# One mapping beside write(2).
mapper, writer = mappers("mixed", A, B)
for turn in "ab":
    mapper.publish(0, turn)
    writer.must("write", turn, 1)
    writer.must("fsync")
must_be_quiet("mixed")

# SQLite in WAL mode maps its index on each mount.
os.mkdir(f"{A}/db")
os.chmod(f"{A}/db", 0o777)
clients = [create(A, "wal"), Client(B, "wal")]
for client in clients * 2:
    insert_when_free(client).must("sync_index")
must_be_quiet("sqlite")
