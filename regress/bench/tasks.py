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

Only compare.py runs the distant tasks.  They are smaller, because other file systems need a round
trip for almost every call, and they write through the third mount, which is not the leader's.
"""

import math
import multiprocessing
import os
import random
import re
import signal
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, nullcontext, suppress
from dataclasses import dataclass, replace
from pathlib import Path

from workloads import SESSIONS, THREE_COMMITS, Target, paced, store, update_sessions

NOBODY = 65534
FILES = [f"vendor/{n // 200}/{n // 25 % 8}/src/{n // 5 % 5}/{n % 5}.php" for n in range(2000)]
PAGE = random.Random(0).sample(FILES, 300)
SIZE = 2048


@dataclass(frozen=True)
class Site:
    """One tree, by its path on the first, second and third mount."""

    written: Path
    read: Path
    third: Path
    repository: Path


Work = Callable[[Site], None]


@dataclass(frozen=True)
class Task:
    title: str
    run: Work
    # Seconds of rest before each run, and the number of runs.
    rest: float
    runs: int
    target: Target = ""
    # The mode of the mount's root.  Linux asks for its ACL only if the group has permissions.
    root_mode: int = 0o755
    # Earlier runs, which do not count.
    warmups: int = 2
    # No further warm-up begins once the warm-ups have taken so many seconds; likewise for the runs.
    budget: float = math.inf
    # Endless work for another process.
    background: Work | None = None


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


@contextmanager
def unprivileged() -> Iterator[None]:
    os.seteuid(NOBODY)
    try:
        yield
    finally:
        os.seteuid(0)


def look_for(path: str) -> None:
    with suppress(FileNotFoundError):
        os.stat(path)


def read(path: str) -> None:
    with open(path, "rb", buffering=0) as file:
        file.read(SIZE)


@unprivileged()
def load_page(root: Path) -> None:
    """As a PHP framework: 300 stats, 60 missing names and 30 files read."""
    for number, name in enumerate(PAGE):
        path = f"{root}/{name}"
        if number % 5 == 0:
            look_for(path + ".local")
        os.stat(path)
        if number % 10 == 0:
            read(path)


def serve_page(site: Site) -> None:
    load_page(site.read)


def serve_current_page(site: Site) -> None:
    """As in the recipe of dfs-guide(7), each path begins with a link in the mount's root."""
    load_page(site.read.with_name("current"))


@unprivileged()
def serve_small_page(site: Site) -> None:
    """60 missing names and 30 files read, in six directories."""
    for name in FILES[:30]:
        path = f"{site.read}/{name}"
        look_for(path + ".local")
        look_for(path + ".override")
        read(path)


def find(site: Site) -> None:
    as_nobody(site, "find", ".", "-mtime", "+1")


def git_status(site: Site) -> None:
    as_nobody(site, "git", "status", "--porcelain")


def replace_files(top: Path, count: int) -> None:
    """Replaces files through temporary names, as rsync does."""
    for name in FILES[:count]:
        draft = top / (name + ".new")
        store(draft, SIZE)
        draft.rename(top / name)


def keep_serving(page: Work) -> Work:
    """Serves up to four pages a second."""

    def serve(site: Site) -> None:
        while True:
            page(site)
            time.sleep(0.25)

    return serve


def keep_updating_sessions(site: Site) -> None:
    for _ in paced(update_sessions(site.third.with_name("sessions"), 0), 2):
        pass


@contextmanager
def in_background(work: Work, site: Site) -> Iterator[None]:
    process = multiprocessing.get_context("fork").Process(target=work, args=(site,))
    process.start()
    try:
        yield
    finally:
        process.terminate()
        process.join()
    if process.exitcode != -signal.SIGTERM:
        raise RuntimeError("the background work has failed")


TASKS = {
    "page": Task("pages, 4 a second", serve_page, 0.25, 12, "a request a path for the root's ACL"),
    "recipe": Task("the same, by the recipe", serve_current_page, 0.25, 12, 8, 0o705),
    "find": Task("find, 2000 files", find, 1.1, 3, "three requests a directory"),
    "git": Task("git status, 2000 files", git_status, 1.1, 3, 5),
    "deploy": Task(
        "120 served files replaced",
        lambda site: replace_files(site.written, 120),
        rest=2,
        runs=3,
        target=THREE_COMMITS,
        warmups=0,
        background=keep_serving(serve_page),
    ),
}
SMALL_PAGES = Task("small pages", serve_small_page, 0.25, 9, 100, 0o705, budget=2)
DISTANT_TASKS = {
    "page-40ms": SMALL_PAGES,
    "page-busy-40ms": replace(
        SMALL_PAGES, title="the same beside sessions", background=keep_updating_sessions
    ),
    "deploy-40ms": Task(
        "10 served files replaced",
        lambda site: replace_files(site.third, 10),
        rest=2,
        runs=1,
        root_mode=0o705,
        warmups=0,
        background=keep_serving(serve_small_page),
    ),
}


def create_site(mounts: Sequence[Path], scratch: Path) -> Site:
    top = Path(tempfile.mkdtemp(dir=mounts[0]))
    for directory in top, mounts[0]:
        directory.chmod(0o755)
    # A group that no reader is in.
    os.chown(mounts[0], -1, NOBODY - 1)
    top.with_name("current").symlink_to(top.name)
    files = [top / name for name in FILES]
    files += [mounts[0] / f"sessions/new/{number}" for number in range(SESSIONS)]
    for directory in sorted({file.parent for file in files}):
        directory.mkdir(parents=True)
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(lambda file: store(file, SIZE), files))
    repository = Path(tempfile.mkdtemp(dir=scratch))
    site = Site(top, mounts[1] / top.name, mounts[2] / top.name, repository)
    os.chown(site.repository, NOBODY, NOBODY)
    # git reads again any file that is as new as its index.
    time.sleep(1.1)
    as_nobody(site, "git", "init", "-q")
    as_nobody(site, "git", "add", "-A")
    as_nobody(site, "git", "-c", "user.name=b", "-c", "user.email=b", "commit", "-qm", "site")
    return site


def repeat(task: Task, site: Site, runs: int, count: Callable[[], int]) -> list[tuple[float, int]]:
    """The seconds of each run, and the growth of `count` during it."""
    results: list[tuple[float, int]] = []
    while len(results) < runs and sum(seconds for seconds, _ in results) < task.budget:
        time.sleep(task.rest)
        before, began = count(), time.monotonic()
        task.run(site)
        results.append((time.monotonic() - began, count() - before))
    return results


def measure(task: Task, site: Site, count: Callable[[], int] = int) -> tuple[float, float]:
    """The median seconds of a warm run, and the median growth of `count`."""
    site.written.parent.chmod(task.root_mode)
    with in_background(task.background, site) if task.background else nullcontext():
        repeat(task, site, task.warmups, count)
        seconds, counts = zip(*repeat(task, site, task.runs, count), strict=True)
    return statistics.median(seconds), statistics.median(counts)


def metric(node: Path, name: str) -> int:
    """The sum of a node's counters that have this name."""
    dfsctl = [os.environ["BIN"] + "/dfsctl", "-s", f"{node}/dfsd.sock"]
    metrics = subprocess.check_output([*dfsctl, "show", "metrics"], text=True)
    return sum(map(int, re.findall(rf"(?m)^{name}\S* (\d+)", metrics)))


def requests(node: Path) -> int:
    """The number of requests that the kernel has sent to the mounts of a node."""
    return metric(node, "dfsd_request_seconds_count")


def main() -> None:
    cluster = Path(os.environ["CLUSTER"])
    os.umask(0o022)
    ours = create_site([cluster / f"n{node}/mnt" for node in (1, 2, 3)], cluster)
    disk = Path(tempfile.mkdtemp(dir=cluster))
    local = create_site(3 * [disk], cluster)
    print(f"{'task':<32}{'ms':>10}{'local':>10}{'requests':>10}")
    for task in TASKS.values():
        seconds, count = measure(task, ours, lambda: requests(cluster / "n2"))
        theirs, _ = measure(task, local)
        print(f"{task.title:<32}{seconds * 1e3:10.1f}{theirs * 1e3:10.1f}{count:10.0f}", flush=True)


if __name__ == "__main__":
    main()
