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

"""disks.py: fills, slows and inspects the disks of the nodes, for programs that nodes.py runs."""

import contextlib
import itertools
import os
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path

from lockers import pids_of
from nodes import CLUSTER, MOUNTS, check, get, put, same

NODES = (1, 2, 3)
MIB = 1 << 20
APPLY_STOPPED = "apply stopped"


def db(node: int) -> str:
    return f"{CLUSTER}/n{node}/db"


def log(node: int) -> str:
    return Path(f"{CLUSTER}/n{node}/log").read_text(errors="replace")


def check_apply_never_stopped() -> None:
    for node in NODES:
        same(re.findall(f".*{APPLY_STOPPED}.*", log(node)), [], node)


@contextlib.contextmanager
def hanging(node: int, ino: int, calls: str) -> Iterator[None]:
    """These system calls of raftd hang on the backing file of the inode."""
    raftd = re.search(rb"raftd (\d+)", pids_of(node))[1]
    path = os.path.realpath(f"{db(node)}/data/{ino % 256:02x}/{ino:x}")
    command = ["strace", "-f", "-o", "/dev/null", "-p", raftd, "-P", path,
               "-e", f"trace={calls}", "-e", f"inject={calls}:delay_enter=1000s"]
    with subprocess.Popen(command, stderr=subprocess.PIPE) as tracer:
        try:
            check(b"attached" in tracer.stderr.readline())
            yield
        finally:
            tracer.terminate()
            tracer.communicate()


class Directory:
    """A directory that one node changes.  `files` has the contents that were acknowledged, oldest
    first; a file is absent from it while the result of a change is unknown."""

    def __init__(self, node: int) -> None:
        self.node, self.path = node, f"{MOUNTS[node - 1]}/dir{node}"
        self.files: dict[str, bytes] = {}
        self.names = map(str, itertools.count())
        os.mkdir(self.path)

    def create(self, size: int) -> None:
        name, data = next(self.names), os.urandom(size)
        put(f"{self.path}/{name}", data, os.O_EXCL)
        self.files[name] = data

    def replace(self, size: int) -> None:
        """Replaces the oldest file through a temporary name."""
        name, data = next(iter(self.files)), os.urandom(size)
        put(f"{self.path}/new", data, os.O_TRUNC)
        del self.files[name]
        os.rename(f"{self.path}/new", f"{self.path}/{name}")
        self.files[name] = data

    def remove(self, count: int) -> None:
        for name in list(self.files)[:count]:
            del self.files[name]
            os.unlink(f"{self.path}/{name}")

    def clear(self) -> None:
        self.files.clear()
        for name in os.listdir(self.path):
            os.unlink(f"{self.path}/{name}")

    def compare(self) -> None:
        for mount, (name, data) in itertools.product(MOUNTS, self.files.items()):
            check(get(f"{mount}/dir{self.node}/{name}") == data, mount, self.node, name)
