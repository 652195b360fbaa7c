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

"""sqliteupgrade.py: SQLite in WAL mode loses no row beside the last release, or in an upgrade."""

# setup: [ "$(uname -s)" = Linux ] || skip "the kernel sends no lock requests"
# setup: OLD=${OLD:-$TOP/target/before}
# setup: [ -x "$OLD/dfsd" ] || skip "the last release is not built: sh regress/before"
# setup: python3 -c "import sqlite3" || skip "no SQLite"
# setup: export NEW="$BIN"
# setup: BIN=$OLD
# cluster_up 3
# setup: private_programs

import json
import os
import shlex
import subprocess

from databases import BUSY, Client, create, insert_when_free
from lockers import BIN, Locker, ctl, dfsctl, end_all
from nodes import A, B, C, eventually, put


def upgrade(node):
    subprocess.run(dfsctl(node, "restart"), check=True)
    ctl("wait", node)


def is_upgraded(node):
    status = json.loads(subprocess.check_output(dfsctl(node, "-j", "status")))
    return status["version"] == status["newest_version"]


os.mkdir(f"{A}/db")
os.chmod(f"{A}/db", 0o777)

holder = Locker(f"{A}/held", os.O_RDWR | os.O_CREAT)
holder.must("flock", "ex")

# A transaction outlasts the upgrade of its node, and excludes a new connection there.
inherited = create(A, "inherited")
inherited.must("sql", "begin immediate")
subprocess.run(["install", "-m", "755", *os.listdir(BIN), BIN], cwd=os.environ["NEW"], check=True)
upgrade(1)
newcomer = Client(A, "inherited").insert(want=BUSY)
inherited.insert().must("sql", "commit")
newcomer.insert()

# The holder of a lock that the last release has granted is fenced, and no other process is.
ctl("cut", 1)
Locker(f"{B}/held").must("flock", "ex", True)
ctl("heal")
ctl("wait", 1)
eventually(lambda: f"process {holder.pid} is fenced" in subprocess.getoutput(shlex.join(dfsctl(1, "health"))))
put(f"{A}/beside", b"x")
holder.end()

# Mounts of the two releases take turns, in a database that either has created.
pairs = []
for name, mine, other in ("new", A, B), ("old", B, A):
    first = create(mine, name)
    second = Client(other, name).verify()
    insert_when_free(second)
    insert_when_free(first.verify())
    Client(C, name, "ro").verify().close()
    pairs.append((first, second))

# Connections that the last release has opened go on taking turns after the upgrade.
upgrade(2)
upgrade(3)
for node in 1, 2, 3:
    eventually(lambda node=node: is_upgraded(node))
pairs.append((Client(B, "inherited"), inherited))
for first, second in pairs:
    insert_when_free(first.verify())
    insert_when_free(second.verify())
    first.verify()
end_all()
