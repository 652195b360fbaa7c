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

"""stalls.py stalls FILE: what heavy disk work on one file costs a bystander, on the cluster in
$CLUSTER.  The figures are added to the file.

One follower does the work.  On the other, the bystander holds a lock and syncs 100 bytes of its own
file.  The controls are the same write just before, and meanwhile on the local disk."""

import contextlib
import fcntl
import os
import re
import subprocess
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path

from bench import CLUSTER, MOUNTS, ask, figure

NODES = (1, 2, 3)
LEADER = next(node for node in NODES if ask(node, "status")["role"] == "leader")
WORKER, BYSTANDER = (node for node in NODES if node != LEADER)
TOP = Path(MOUNTS[WORKER - 1])
POOL = ThreadPoolExecutor()
MIB = 1 << 20
OWN = os.open(f"{MOUNTS[BYSTANDER - 1]}/bystander", os.O_RDWR | os.O_CREAT)
LOCAL = os.open(f"{CLUSTER}/bystander", os.O_RDWR | os.O_CREAT)


def fill(name: str, count: int, size: int = MIB, stride: int = MIB) -> None:
    fd, data = os.open(TOP / name, os.O_WRONLY | os.O_CREAT), os.urandom(size)
    for number in range(count):
        os.pwrite(fd, data, number * stride)
    os.close(fd)


def await_checkpoints() -> None:
    applied = ask(WORKER, "show", "log")["applied"]
    while any((ask(node, "show", "log")["checkpoint"] or 0) < applied for node in NODES):
        time.sleep(0.5)


def longest_write(fd: int, work: Future[None]) -> int:
    """In milliseconds.  After a lost lock, the write fails."""
    longest = 0.0
    while not work.done():
        began = time.monotonic()
        os.pwrite(fd, b"x" * 100, 4096)
        os.fdatasync(fd)
        longest = max(longest, time.monotonic() - began)
        time.sleep(0.01)
    work.result()
    return round(1000 * longest)


def beside(title: str, work: Callable[[], object]) -> None:
    def work_and_linger() -> None:
        work()
        # The other nodes may lag.
        time.sleep(2)

    before = longest_write(OWN, POOL.submit(time.sleep, 3))
    running = POOL.submit(work_and_linger)
    local = POOL.submit(longest_write, LOCAL, running)
    longest = longest_write(OWN, running)
    figure(title, longest, "ms", f"<={max(250, 3 * before, 3 * local.result())}")
    print(f"  controls: {before} ms before, {local.result()} ms on the local disk", flush=True)


@contextlib.contextmanager
def held(name: str, call: str, node: int) -> Iterator[None]:
    """Holds a system call on the node's backing file."""
    ino = (TOP / name).stat().st_ino
    pids = subprocess.check_output(["sh", Path(__file__).parent / "../cluster/ctl", "-d", CLUSTER,
                                    "pids", str(node)], text=True)
    words = ["strace", "-f", "-o", "/dev/null", "-p", *re.findall(r"raftd (\d+)", pids),
             "-P", f"{CLUSTER}/n{node}/db/data/{ino % 256:02x}/{ino:x}",
             "-e", f"trace={call}", "-e", f"inject={call}:delay_enter=100s"]
    with subprocess.Popen(words, stderr=subprocess.PIPE) as tracer:
        try:
            if not tracer.stderr or b"attached" not in tracer.stderr.readline():
                raise SystemExit("strace: cannot attach")
            yield
        finally:
            tracer.terminate()


def hold_truncation() -> None:
    os.truncate(TOP / "small", 8192)
    time.sleep(11)


def hold_write() -> None:
    fill("small", 1, 4096)
    time.sleep(1)


def unlink_until_free() -> None:
    def used() -> int:
        stat = os.statvfs(TOP)
        return stat.f_files - stat.f_ffree

    before, end = used(), time.monotonic() + 25
    os.unlink(TOP / "removed")
    while used() == before:
        if time.monotonic() > end:
            raise SystemExit("a removed file is not freed")
        time.sleep(0.1)


def unlink_and_checkpoint() -> None:
    os.unlink(TOP / "unlinked")
    time.sleep(2)
    await_checkpoints()


def main() -> None:
    for name in "truncated", "punched", "unlinked":
        fill(name, 8192, 4096, 1 << 16)
    for name, count in ("small", 1), ("removed", 1), ("kept", 128), ("overwritten", 64):
        fill(name, count)
    await_checkpoints()
    term = ask(LEADER, "status")["term"]
    fcntl.flock(OWN, fcntl.LOCK_EX)
    beside("truncate 8192 pieces", lambda: os.truncate(TOP / "truncated", 0))
    beside("punch 8192 pieces",
           lambda: subprocess.check_call(["fallocate", "-p", "-l", "512M", TOP / "punched"]))
    beside("unlink 8192 pieces, and checkpoint", unlink_and_checkpoint)
    with held("small", "ftruncate", WORKER), held("small", "ftruncate", BYSTANDER):
        beside("ftruncate held on the followers", hold_truncation)
        beside("unlink meanwhile, until it is freed", unlink_until_free)
    with held("small", "pwrite64", LEADER):
        beside("pwrite held on the leader", hold_write)
    beside("write 256 MiB", lambda: fill("new", 256))
    beside("truncate those", lambda: os.truncate(TOP / "new", 0))
    subprocess.check_output([f"{os.environ['BIN']}/dfsctl", "-s", f"{CLUSTER}/n{WORKER}/dfsd.sock",
                             "snapshot", "take", "stalls"])
    beside("64 first overwrites after a snapshot", lambda: fill("overwritten", 64, 4096))
    # A truncation to 0 would copy nothing.
    beside("truncate 128 MiB that a snapshot has", lambda: os.truncate(TOP / "kept", 4096))
    figure("elections meanwhile", ask(LEADER, "status")["term"] - term, "", "<=0")


main()
