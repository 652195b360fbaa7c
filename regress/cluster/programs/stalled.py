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

"""stalled.py: a log that grows while the disk is slow leaves the space that queued copies need, so
apply never stops, and no acknowledged data is lost."""

# setup: command -v strace >/dev/null || skip "no strace"
# setup: export DFSD_SEGMENT_MIB=8
# cluster_up 3 -o "timeout 15"
# setup: tiny_disks_up 224 224 224

import contextlib
import errno
import io
import mmap
import os
import tarfile
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor

from disks import MIB, NODES, check_apply_never_stopped, hanging
from files import attempt, does
from lockers import ctl, leader
from nodes import CLONE_FILES, MOUNTS, check, eventually, get, libc, put, retry, same

BLOCK = 4096


def has_alarm(node: int, text: str) -> bool:
    return any(line.startswith("alarm: ") and text in line
               for line in attempt(node, "status").stdout.decode().splitlines())


def await_alarm(nodes: list[int], text: str) -> None:
    eventually(lambda: all(has_alarm(node, text) for node in nodes), nodes, text)


@contextlib.contextmanager
def repeating(*steps: Callable) -> Iterator[None]:
    """Repeats each step in a thread of its own, despite the errors of a stalled cluster."""
    started, ended = threading.Barrier(len(steps) + 1), threading.Event()
    def repeat(step: Callable) -> None:
        # dfsctl must not inherit a file of a stalled mount, nor this thread a pipe to dfsctl.
        same(libc.unshare(CLONE_FILES), 0)
        started.wait()
        while not ended.is_set():
            try:
                step()
            except OSError as e:
                check(e.errno in (errno.EIO, errno.ENOSPC, errno.EROFS), e)
                ended.wait(0.1)
    with ThreadPoolExecutor() as pool:
        results = pool.map(repeat, steps)
        started.wait()
        try:
            yield
        finally:
            ended.set()
        list(results)


def exhaust_bytes() -> None:
    """The copy for a snapshot hangs on both followers until their logs can grow no further."""
    lead, image = leader(), os.urandom(32 * MIB)
    mount, followers = MOUNTS[lead - 1], [node for node in NODES if node != lead]
    put(f"{mount}/image", image)
    for each in MOUNTS:
        check(get(f"{each}/image") == image, each)
    does(lead, "snapshot", "take", "before")

    # The last acknowledged contents of each block, and all that were attempted since.
    possible = []
    # Linux splits a direct write at a page of the buffer, and a timeout can omit the second part.
    buffer = mmap.mmap(-1, MIB)
    def rewrite() -> None:
        possible.append(os.urandom(BLOCK))
        buffer[:] = possible[-1] * (MIB // BLOCK)
        put(f"{mount}/small", buffer)
        del possible[:-1]
    rewrite()
    with contextlib.ExitStack() as tracers:
        for node in followers:
            tracers.enter_context(hanging(node, os.stat(f"{mount}/image").st_ino, "pread64,copy_file_range"))
        os.truncate(f"{mount}/image", 5000)
        with repeating(rewrite):
            await_alarm(followers, "log: no room")
            tracers.close()
    ctl("wait", *NODES)

    for node, each in zip(NODES, MOUNTS, strict=True):
        check(get(f"{each}/image") == image[:5000], node)
        small = get(f"{each}/small")
        same([at for at in range(0, MIB, BLOCK) if small[at:at + BLOCK] not in possible], [], node)
        with tarfile.open(fileobj=io.BytesIO(does(node, "export", "-f", "before"))) as snapshot:
            check(snapshot.extractfile("./image").read() == image, node)
    does(lead, "snapshot", "drop", "before")
    check_apply_never_stopped()


exhaust_bytes()
for number, point in enumerate(MOUNTS):
    retry(lambda path=f"{point}/after{number}": put(path, bytes(MIB)) is None, "write after the stall")
does(1, "verify")
