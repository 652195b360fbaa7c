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

# setup: [ "$(uname -s)" = Linux ] || skip "needs Linux"
# cluster_up 3 -g "lock lease 5" -o "ahead no"
"""A command that dfsctl lock ends in an outage can exit, although it has dirty shared mappings on a
mount with "wait yes".  Other programs there lose nothing."""

import mmap
import os
import subprocess
import sys

from files import command, does
from lockers import Locker, ctl, end_all
from nodes import CLUSTER, LIMIT, A, B, eventually, get, put, same

EX_SOFTWARE = 70
MOUNTS = {"shared": "", "dedicated": "fence mount", "local": "local lock yes"}
# Every other page is changed, so that the kernel has more writebacks than it sends at once.
PAGES = 4000
SERVICE = """import mmap, os, signal, sqlite3, sys
path, ending = sys.argv[1:]
signal.signal(signal.SIGTERM, {"killed": signal.SIG_IGN, "terminated": signal.SIG_DFL,
                               "exits": lambda *_: os._exit(0)}[ending])
fd = os.open(path, os.O_RDWR)
mapping = mmap.mmap(fd, 0)
mapping[::2 * mmap.PAGESIZE] = b"x" * len(mapping[::2 * mmap.PAGESIZE])
db = sqlite3.connect(f"{path}.db", isolation_level=None)
db.executescript("pragma journal_mode=wal; create table t(n); insert into t values (1)")
print("ready", flush=True)
while True:
    signal.pause()"""


class Mapper(Locker):
    def do_store(self, text):
        self.mapping = mmap.mmap(self.fd, 0)
        self.mapping[:] = text.encode()

    def do_msync(self):
        self.mapping.flush()


def start(mount, ending):
    name = f"{mount}.{ending}"
    put(f"{A}/{name}", b"")
    put(f"{A}/{name}.lock", b"")
    os.truncate(f"{A}/{name}", PAGES * mmap.PAGESIZE)
    words = "lock", f"/{name}.lock", sys.executable, "-IS", "-c", SERVICE, f"{CLUSTER}/{mount}/{name}", ending
    process = subprocess.Popen(command(1, *words), stdout=subprocess.PIPE, start_new_session=True)
    same(process.stdout.readline(), b"ready\n", name)
    return process


with open(f"{CLUSTER}/n1/conf", "a") as conf:
    for name, option in MOUNTS.items():
        os.mkdir(f"{CLUSTER}/{name}")
        conf.write(f'mount "{CLUSTER}/{name}" {{\n\twait yes\n\ttimeout 3600\n\t{option}\n}}\n')
does(1, "reload")
for name in MOUNTS:
    eventually(lambda name=name: os.path.ismount(f"{CLUSTER}/{name}"))

put(f"{A}/bystander", b"old")
bystander = Mapper(f"{CLUSTER}/dedicated/bystander")
bystander.must("store", "new")
services = [start("shared", "killed"), start("shared", "terminated"), start("dedicated", "exits"),
            start("local", "killed")]
ctl("cut", 1)
try:
    bystander.ask("msync")
    for service in services:
        same(service.wait(LIMIT), EX_SOFTWARE, service.args[-2:])
        # The end of the pipe shows that the kernel has closed the descriptors, as it would a socket.
        service.communicate(timeout=LIMIT)
finally:
    ctl("heal")
same(bystander.answer(), "ok")
same(get(f"{B}/bystander"), b"new")
end_all()
