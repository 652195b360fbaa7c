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

"""The program of sqliteupgrade.sh."""

import json
import os
import subprocess

from databases import BUSY, Client, create, insert_when_free, must_refuse
from lockers import BIN, ctl, dfsctl, end_all
from nodes import A, B, C, eventually


def upgrade(node):
    subprocess.run(dfsctl(node, "restart"), check=True)
    ctl("wait", node)


def is_upgraded(node):
    status = json.loads(subprocess.check_output(dfsctl(node, "-j", "status")))
    return status["version"] == status["newest_version"]


os.mkdir(f"{A}/db")
os.chmod(f"{A}/db", 0o777)

# A transaction outlasts the upgrade of its node, and excludes a new connection there.
inherited = create(A, "inherited")
inherited.must("sql", "begin immediate")
subprocess.run(["install", "-m", "755", *os.listdir(BIN), BIN], cwd=os.environ["NEW"], check=True)
upgrade(1)
newcomer = Client(A, "inherited").insert(want=BUSY)
inherited.insert().must("sql", "commit")
newcomer.insert()

# Beside the last release, a writer excludes other mounts until it closes, and readers share.
for name, mine, other in ("new", A, B), ("old", B, A):
    writer = create(mine, name)
    must_refuse(other, name)
    writer.end()
    readers = [Client(mount, name, "ro").verify() for mount in (mine, other, C)]
    for reader in readers:
        reader.close()
    Client(other, name).insert().verify().close()
    readers = [Client(mount, name).verify() for mount in (mine, other)]
    for reader in readers:
        reader.insert(want=BUSY)
    readers.pop().close()
    readers[0].insert().close()
    Client(other, name).verify().close()

# After the upgrade mounts take turns, except one that still has its guard from the last release.
early = create(A, "early")
upgrade(2)
upgrade(3)
for node in 1, 2, 3:
    eventually(lambda node=node: is_upgraded(node))
insert_when_free(Client(B, "early").verify())
insert_when_free(early.verify())
must_refuse(B, "inherited")
inherited.verify().close()
newcomer.insert().close()
Client(B, "inherited").verify()
end_all()
