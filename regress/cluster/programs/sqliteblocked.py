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

# cluster_up 3
"""health and show locks name a reader that blocks an SQLite writer on another node."""

import json
import os
import subprocess
import sys

from advice import healthy, remedy
from databases import BUSY, Client, create, insert_when_free
from files import attempt, command, does
from lockers import end_all, shown, waiters
from nodes import CLUSTER, A, B, check, eventually, same, skip

if sys.platform != "linux":
    skip("the kernel sends no lock requests")

NAME = "secret\x1b[1m"
LOG = f"/db/{NAME}-wal"


def problems(node):
    found = json.loads(attempt(node, "-j", "health").stdout)["problems"]
    return [problem for problem in found if problem["kind"] == "sqlite"]


def guards(node):
    return [lock for lock in shown(node) if lock["inode"] == inode]


def as_member(node, *words):
    """The output for an unprivileged user who may use the control socket."""
    program = os.open(command(node)[0], os.O_RDONLY)
    done = subprocess.run(command(node, *words), executable=f"/proc/self/fd/{program}",
                          pass_fds=[program], user=65534, group="daemon", extra_groups=[],
                          capture_output=True, text=True, check=False)
    os.close(program)
    return done.stdout


def long_reader(mount):
    reader = Client(mount, NAME)
    reader.must("sql", "begin")
    return reader.verify()


with open(f"{CLUSTER}/n3/conf", "a") as conf:
    conf.write("socket group daemon\n")
does(3, "reload")
os.mkdir(f"{A}/db")
os.chmod(f"{A}/db", 0o777)
writer = create(A, NAME)
inode = os.stat(A + LOG).st_ino

# A reader is no problem until a writer waits for it.
reader = long_reader(B)
same((problems(1), guards(1)), ([], []))
check(b"File" not in does(1, "show", "locks"))

# Every node names it, also between two attempts of the writer.
writer.insert(want=BUSY)
for node in 1, 2, 3:
    eventually(lambda node=node: problems(node) and not waiters(node))
    (problem,) = problems(node)
    same((problem["node"], problem["severity"]), (2, "warning"))
    check(problem["text"].endswith(LOG), problem)
    same([(lock["node"], lock["held"], lock["path"]) for lock in guards(node)], [(2, True, LOG)])
    writer.insert(want=BUSY)
health = attempt(1, "health")
same(health.returncode, 1)
for text in health.stdout, does(1, "show", "locks"):
    check(b"/db/secret" in text and b"\x1b" not in text, text)

# Other users learn the node and the inode, but no name.
text = as_member(3, "health")
check("node 2: SQLite" in text and f"inode {inode}" in text and "secret" not in text, text)
text = as_member(3, "show", "locks")
check(f" {inode} " in text and "secret" not in text, text)

# The remedy: end the transaction, and read on the mount of the writer.
remedy(1, "sqlite", "end it; run long readers and backups on the mount of the writer", of=2)
reader.must("sql", "commit")
eventually(lambda: not problems(1) and not guards(1))
backup = long_reader(A)
insert_when_free(writer).insert()
healthy(1, 2, 3)
writer.verify()
backup.must("sql", "commit")

# A reader that has yielded is not blamed for its next transaction.
long_reader(B)
same((problems(1), guards(1)), ([], []))
end_all()
