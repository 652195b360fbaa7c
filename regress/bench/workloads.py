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

"""The workloads of compare.py.

A worker is a generator that gets a directory and a unique number, and yields after each operation.
"""

import fcntl
import io
import itertools
import os
import random
import tarfile
import time
from collections.abc import Callable, Generator, Iterator
from dataclasses import dataclass, replace
from pathlib import Path

Operations = Generator[None, None, None]
Worker = Callable[[Path, int], Operations]
# The aim for dfsd's rate, divided by that of the fastest other system.  A row that has
# reached a limit of the design has the reason instead.
Target = float | str

BLOCK = 4096
FILLER = b"d"
LINE = 120
BACKGROUND_RATE = 50
SESSIONS = 200
PAGES = 500
DATABASE_BLOCKS = 16384


def store(path: Path, size: int, sync: bool = False) -> None:
    with path.open("wb", buffering=0) as file:
        file.write(FILLER * size)
        if sync:
            os.fsync(file.fileno())


def deliver_mail(top: Path, worker: int) -> Operations:
    for serial in itertools.count():
        draft = top / "tmp" / f"{serial}.{worker}"
        store(draft, BLOCK, sync=True)
        draft.rename(top / "new" / draft.name)
        yield


def create_files(top: Path, worker: int) -> Operations:
    for serial in itertools.count():
        store(top / "new" / f"{serial}.{worker}", 1024)
        yield


def create_apart(top: Path, worker: int) -> Operations:
    """Linux lets only one writer of a mount create a name in a directory at a time."""
    (top / str(worker) / "new").mkdir(parents=True)
    yield from create_files(top / str(worker), worker)


def paced(operations: Operations, rate: float) -> Operations:
    """Performs at most `rate` operations a second."""
    due = time.monotonic()
    for _ in operations:
        due += 1 / rate
        time.sleep(max(0, due - time.monotonic()))
        yield


def create_slowly(top: Path, worker: int) -> Operations:
    """Creates files at a rate that all systems reach, so that their readers face the same load."""
    return paced(create_files(top, worker), BACKGROUND_RATE)


def random_files(top: Path, worker: int, count: int) -> Iterator[str]:
    names = [str(top / "new" / str(number)) for number in range(count)]
    choose = random.Random(worker).choice
    while True:
        yield choose(names)


def update_sessions(top: Path, worker: int) -> Operations:
    for name in random_files(top, worker, SESSIONS):
        fd = os.open(name, os.O_RDWR)
        fcntl.flock(fd, fcntl.LOCK_EX)
        os.pwrite(fd, os.read(fd, BLOCK)[::-1], 0)
        os.close(fd)
        yield


def serve_pages(top: Path, worker: int) -> Operations:
    for name in random_files(top, worker, PAGES):
        with open(name, "rb", buffering=0) as page:
            page.readall()
        yield


def count_under_lock(top: Path, _worker: int) -> Operations:
    with (top / "new" / "0").open("r+b", buffering=0) as counter:
        fd = counter.fileno()
        while True:
            fcntl.flock(fd, fcntl.LOCK_EX)
            value = int.from_bytes(os.pread(fd, 8, 0), "big")
            os.pwrite(fd, (value + 1).to_bytes(8, "big"), 0)
            fcntl.flock(fd, fcntl.LOCK_UN)
            yield


def append_lines(top: Path, worker: int) -> Operations:
    line = f"{worker}\n".rjust(LINE).encode()
    with (top / "new" / "0").open("ab", buffering=0) as log:
        while True:
            log.write(line)
            yield


def overwrite_blocks(top: Path, worker: int) -> Operations:
    source = random.Random(worker)
    with (top / "new" / "0").open("r+b", buffering=0) as database:
        while True:
            offset = BLOCK * source.randrange(DATABASE_BLOCKS)
            os.pwrite(database.fileno(), source.randbytes(BLOCK), offset)
            os.fdatasync(database.fileno())
            yield


def counter_value(path: Path) -> int:
    return int.from_bytes(path.read_bytes(), "big") - int.from_bytes(8 * FILLER, "big")


def line_count(path: Path) -> int:
    return path.read_bytes().count(b"\n")


@dataclass(frozen=True)
class Workload:
    title: str
    worker: Worker
    # The mount of each worker, from 0.
    mounts: tuple[int, ...]
    # The number and the size of the files that exist at the start.
    files: int = 0
    size: int = 0
    # Runs on mount 0, and is not counted.
    background: Worker | None = None
    # Reads the number of operations from the first file, to detect lost updates.
    count: Callable[[Path], int] | None = None
    target: Target = ""


EACH = (0, 1, 2)
THREE_COMMITS = "three commits a file"
WORKLOADS = {
    "mail": Workload("mail into one maildir", deliver_mail, 2 * EACH, target=THREE_COMMITS),
    "create": Workload("small files into one directory", create_files, 2 * EACH, target=2),
    "sessions": Workload("open, flock, read, write, close", update_sessions, EACH, SESSIONS, 300),
    "lock": Workload("one contended lock", count_under_lock, EACH, 1, 8, count=counter_value),
    "append": Workload(
        "lines appended to one log",
        append_lines,
        EACH,
        1,
        count=line_count,
        target="one commit a line",
    ),
    "serve": Workload(
        "open, read, close", serve_pages, (1, 2), PAGES, 2 * BLOCK, target="three requests a file"
    ),
    "serve-busy": Workload(
        "reads with a concurrent writer", serve_pages, (1, 2), PAGES, 2 * BLOCK, create_slowly
    ),
    "overwrite": Workload(
        "synced overwrites of 4 KiB", overwrite_blocks, (1,), 1, DATABASE_BLOCKS * BLOCK
    ),
}
# Only compare.py runs the additional rows by default.
UNDELAYED = WORKLOADS | {
    "mail-16": Workload("mail, 16 writers a node", deliver_mail, 16 * EACH, target=THREE_COMMITS),
    "create-16": Workload(
        "small files, 16 writers a node", create_files, 16 * EACH, target="one create at a time"
    ),
    "apart-16": Workload("the same, a directory each", create_apart, 16 * EACH),
}
DELAYED = {
    f"{name}-far": replace(UNDELAYED[name], target="")
    for name in ("mail", "create", "serve", "mail-16", "create-16", "apart-16")
}
DISTANT = {
    "mail-40ms": replace(WORKLOADS["mail"], target=1),
    "mail-1-40ms": Workload("mail, one writer on node 2", deliver_mail, (1,), target=1),
}


def write_archive(path: Path, files: int) -> None:
    """A source tree: ten files in a directory, with a median size of 4 KiB and a mean of 7."""
    source = random.Random(1)
    with tarfile.open(path, "w") as archive:
        for number in range(files):
            size = min(round(BLOCK * source.lognormvariate(0, 1.1)), 50 * BLOCK)
            member = tarfile.TarInfo(f"tree/{number // 100}/{number // 10}/{number}.c")
            member.size = size
            archive.addfile(member, io.BytesIO(source.randbytes(size)))
