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

"""tasks.py: times whole tasks on the cluster in $CLUSTER and in a local directory, and counts the
requests of the kernel.  compare.py runs the same tasks on other file systems.

The site has 2000 files in 400 leaf directories, seven names deep.  It is written through the first
mount and read through the second, by a user who does not own it.  The tasks are paced, because a hot
loop would hide every cache that expires.
"""

import os
import random
import re
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from workloads import store

NOBODY = 65534
FILES = [f"vendor/{n // 200}/{n // 25 % 8}/src/{n // 5 % 5}/{n % 5}.php" for n in range(2000)]
PAGE = random.Random(0).sample(FILES, 300)
DEPLOYED = FILES[:120]
SIZE = 2048


@dataclass(frozen=True)
class Site:
    """One tree, by its path on the mount that writes and on the one that reads."""

    written: Path
    read: Path
    repository: Path


@dataclass(frozen=True)
class Task:
    title: str
    run: Callable[[Site], None]
    # Seconds of rest before each run, and the number of runs.
    rest: float
    runs: int
    # The aim for the ratio to the fastest other file system.
    target: float
    # The mode of the mount's root.  Linux asks for its ACL only if the group has permissions.
    root_mode: int = 0o755


def as_nobody(site: Site, *command: str) -> None:
    environment = {"PATH": os.environ["PATH"], "GIT_DIR": str(site.repository)}
    subprocess.run(
        command,
        cwd=site.read,
        env=environment | {"GIT_WORK_TREE": str(site.read)},
        user=NOBODY,
        group=NOBODY,
        extra_groups=[],
        stdout=subprocess.PIPE,
        check=True,
    )


def serve_page(site: Site) -> None:
    """As a PHP framework: 300 stats, 60 missing names and 30 files read."""
    os.seteuid(NOBODY)
    try:
        for number, name in enumerate(PAGE):
            path = f"{site.read}/{name}"
            if number % 5 == 0:
                with suppress(FileNotFoundError):
                    os.stat(path + ".local")
            os.stat(path)
            if number % 10 == 0:
                with open(path, "rb", buffering=0) as file:
                    file.read(SIZE)
    finally:
        os.seteuid(0)


def find(site: Site) -> None:
    as_nobody(site, "find", ".", "-mtime", "+1")


def git_status(site: Site) -> None:
    as_nobody(site, "git", "status", "--porcelain")


def deploy(site: Site) -> None:
    """Replaces files through temporary names, as rsync does."""
    for name in DEPLOYED:
        draft = site.written / (name + ".new")
        store(draft, SIZE)
        draft.rename(site.written / name)


@contextmanager
def readers(site: Site) -> Iterator[None]:
    """Serves four pages a second in another process."""
    stop, stopping = os.pipe()
    os.set_blocking(stop, False)
    pid = os.fork()
    if pid == 0:
        status = 1
        try:
            os.close(stopping)
            while status:
                serve_page(site)
                time.sleep(0.25)
                with suppress(BlockingIOError):
                    status = len(os.read(stop, 1))
        finally:
            os._exit(status)
    try:
        yield
    finally:
        os.close(stopping)
        os.close(stop)
        if os.waitpid(pid, 0)[1]:
            raise RuntimeError("a page has failed")


TASKS = {
    "page": Task("pages, 4 a second", serve_page, 0.25, 12, 8),
    "page-705": Task("the same, root with mode 705", serve_page, 0.25, 12, 8, 0o705),
    "find": Task("find, 2000 files", find, 1.1, 3, 5),
    "git": Task("git status, 2000 files", git_status, 1.1, 3, 5),
    "deploy": Task("120 served files replaced", deploy, 2, 3, 1),
}


def create_site(mounts: Sequence[Path], scratch: Path) -> Site:
    top = Path(tempfile.mkdtemp(dir=mounts[0]))
    for directory in top, mounts[0]:
        directory.chmod(0o755)
    # A group that no reader is in.
    os.chown(mounts[0], -1, NOBODY - 1)
    for directory in sorted({(top / name).parent for name in FILES}):
        directory.mkdir(parents=True)
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(lambda name: store(top / name, SIZE), FILES))
    site = Site(top, mounts[1] / top.name, Path(tempfile.mkdtemp(dir=scratch)))
    os.chown(site.repository, NOBODY, NOBODY)
    # git reads again any file that is as new as its index.
    time.sleep(1.1)
    as_nobody(site, "git", "init", "-q")
    as_nobody(site, "git", "add", "-A")
    as_nobody(site, "git", "-c", "user.name=b", "-c", "user.email=b", "commit", "-qm", "site")
    return site


def measure(task: Task, site: Site, count: Callable[[], int] = int) -> tuple[float, float]:
    """The median seconds of a warm run, and the median growth of `count`."""

    def once() -> tuple[float, int]:
        time.sleep(task.rest)
        before, began = count(), time.monotonic()
        task.run(site)
        return time.monotonic() - began, count() - before

    site.written.parent.chmod(task.root_mode)
    if task.run is deploy:
        with readers(site):
            results = [once() for _ in range(task.runs)]
    else:
        results = [once() for _ in range(2 + task.runs)][2:]
    seconds, counts = zip(*results, strict=True)
    return statistics.median(seconds), statistics.median(counts)


def main() -> None:
    cluster = Path(os.environ["CLUSTER"])
    dfsctl = [os.environ["BIN"] + "/dfsctl", "-s", f"{cluster}/n2/dfsd.sock"]

    def requests() -> int:
        metrics = subprocess.check_output([*dfsctl, "show", "metrics"], text=True)
        return sum(map(int, re.findall(r"(?m)^dfsd_request_seconds_count\S* (\d+)", metrics)))

    os.umask(0o022)
    ours = create_site([cluster / "n1/mnt", cluster / "n2/mnt"], cluster)
    disk = Path(tempfile.mkdtemp(dir=cluster))
    local = create_site([disk, disk], cluster)
    print(f"{'task':<32}{'ms':>10}{'local':>10}{'requests':>10}")
    for task in TASKS.values():
        (seconds, count), (theirs, _) = measure(task, ours, requests), measure(task, local)
        print(f"{task.title:<32}{seconds * 1e3:10.1f}{theirs * 1e3:10.1f}{count:10.0f}", flush=True)


if __name__ == "__main__":
    main()
