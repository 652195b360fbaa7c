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

"""advice_slow.py: the checks of advice_slow.sh, run by nodes.py."""

import contextlib
import os
import subprocess

from advice import advice, fill, healthy, remedy
from disks import MIB, db, log
from nodes import A, C, check, eventually, put
from restarts import Worker, ctl, logged, make_leader, pids


@contextlib.contextmanager
def frozen(*nodes):
    for node in nodes:
        subprocess.run(["fsfreeze", "-f", db(node)], check=True)
    yield
    for node in nodes:
        subprocess.run(["fsfreeze", "-u", db(node)], check=True)


@contextlib.contextmanager
def slow_flushes(node):
    (raftd,) = pids(node, "raftd")
    inject = ["-e", "trace=fdatasync,fsync", "-e", "inject=fdatasync,fsync:delay_enter=1200ms"]
    words = ["strace", "-fo", "/dev/null", *inject, "-p", str(raftd)]
    with subprocess.Popen(words, stderr=subprocess.PIPE) as tracer:
        try:
            check(b"attached" in tracer.stderr.readline())
            yield
        finally:
            tracer.terminate()
            tracer.communicate()


def rewrites(path, size):
    while True:
        put(path, os.urandom(size))
        yield


def frozen_disk():
    with frozen(3):
        remedy(1, "stalled", "check the disk", of=3)
        name = fill(1)
        toucher = subprocess.Popen(["touch", "-c", f"{C}/{name}"], stderr=subprocess.DEVNULL)
        eventually(lambda: logged(3, "no quorum: "))
        advice(log(3), "no quorum: committed entries are not applied: check the disk")
    toucher.wait()
    healthy(1, 2, 3)


def frozen_majority():
    make_leader(1)
    with frozen(2, 3):
        remedy(1, "write", "check the network and the disks of the other voters", of=1)
    healthy(1, 2, 3)


def slow_disk():
    make_leader(1)
    writer = Worker(rewrites, f"{A}/busy", 4096)
    with slow_flushes(3):
        remedy(1, "slow", "check the disk", of=3)
    writer.finish()
    healthy(1, 2, 3)


def slow_network():
    """Node 3 needs more than a minute for these entries."""
    make_leader(1)
    ctl("slow", 1, 3)
    for _ in range(200):
        put(f"{A}/busy", os.urandom(MIB // 16))
    remedy(1, "lag", "wait; if it persists, check its disk and the network", of=3)
    ctl("heal")
    healthy(1, 2, 3)


def overload():
    """The network stays slow."""
    make_leader(1)
    ctl("slow", 1, 1)
    writers = [Worker(rewrites, f"{A}/busy.{number}", MIB // 64) for number in range(64)]
    remedy(1, "lag", "reduce the load, or check the disks and the network", of=1)
    for writer in writers:
        writer.finish()
    healthy(1, 2, 3)


fill(1)
make_leader(1)
frozen_disk()
frozen_majority()
slow_disk()
slow_network()
overload()
