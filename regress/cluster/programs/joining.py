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

"""joining.py: consecutive writes and copies reach each node's disk once.  A write that is held back
for that keeps its order with the requests of other mounts and of dfsctl, and needs no further call.
A crash loses neither kind silently.  A copy clears set-ID bits and obeys quotas as a write does."""

# cluster_up 3
# setup: mount_more 1 "$CLUSTER/n1/second"
# time limit: 3 * LIMIT
# afterwards: must_trees_equal .

import contextlib
import errno
import itertools
import json
import os
import random
import signal
import stat
import subprocess
import sys

import restarts
from files import does
from lockers import TAKES_OVER, Locker, end_all, must_wait
from nodes import CLUSTER, A, B, C, check, eventually, fails, get, put, retry, same

SECOND = f"{CLUSTER}/n1/second"
MIB = 1 << 20
DATA = random.Random(1).randbytes(8 * MIB)
PART = DATA[:5 * MIB // 2]


def entries():
    return json.loads(does(1, "-j", "show", "log"))["applied"]


def takes_few_entries(path, fill):
    """Without joining, each write or each 64 KiB of them would be an entry."""
    before = entries()
    with open(f"{A}/{path}", "wb", 0) as file:
        fill(file)
    count = entries() - before
    same(get(f"{C}/{path}") == DATA, True, path)
    print(f"{path}: {count} entries")
    return count <= 32


def write_in_pieces(file, size, data=DATA):
    for at in range(0, len(data), size):
        file.write(data[at:at + size])


def copy(file, name="4096"):
    with open(f"{A}/{name}", "rb", 0) as source:
        while os.copy_file_range(source.fileno(), file.fileno(), 1 << 30):
            pass


for size in 4096, 10240, 65536, 131072:
    retry(lambda size=size: takes_few_entries(size, lambda file: write_in_pieces(file, size)), "entries")
if sys.platform == "linux":
    retry(lambda: takes_few_entries("copy", copy), "entries of a copy")

# The rest leaves a write of 500 KiB in fused, which holds that back for 60 ms.
HELD = DATA[:500 << 10]


def hold(name):
    fd = os.open(f"{A}/{name}", os.O_WRONLY | os.O_CREAT)
    os.write(fd, HELD)
    return fd


for n in range(10):
    fd = hold(f"seen{n}")
    same(os.stat(f"{SECOND}/seen{n}").st_size, len(HELD), "stat through another mount")
    os.close(fd)

    fd = hold(f"got{n}")
    same(does(1, "get", f"/got{n}") == HELD, True, "dfsctl get")
    os.close(fd)

    fd = hold(f"kept{n}")
    does(1, "snapshot", "take", f"s{n}")
    os.close(fd)
    same(does(1, "snapshot", "diff", f"s{n}"), b"", "a snapshot")
    does(1, "snapshot", "drop", f"s{n}")

    fd = hold(f"idle{n}")
    eventually(lambda n=n: get(f"{B}/idle{n}") == HELD, "a writer that has paused")
    os.close(fd)

    if sys.platform == "linux":
        put(f"{A}/cut{n}", DATA[:MIB])
        fd = hold(f"cut{n}")
        os.truncate(f"{B}/cut{n}", len(HELD) + n)
        same(os.lseek(fd, 0, os.SEEK_END), len(HELD) + n, "a seek after a remote truncation")
        os.close(fd)

if sys.platform == "linux":
    put(f"{A}/lock", b"")
    first, second = Locker(f"{SECOND}/lock"), Locker(f"{B}/lock")
    for n in range(10):
        first.must("flock", "ex", True)
        fd = hold(f"locked{n}")
        first.must("flock", "un")
        second.must("flock", "ex", True)
        same(get(f"{B}/locked{n}") == HELD, True, "written under a lock of another mount")
        second.must("flock", "un")
        os.close(fd)

        put(f"{A}/ordered{n}", b"")
        later = os.open(f"{SECOND}/ordered{n}", os.O_WRONLY)
        fd = hold(f"ordered{n}")
        os.write(later, b"later")
        os.close(later)
        os.close(fd)
        same(get(f"{B}/ordered{n}") == b"later" + HELD[5:], True, "the order of two mounts' writes")
    end_all()


def check_unprivileged_copies():
    """COPY_FILE_RANGE, unlike WRITE, does not say whether the caller may keep set-ID bits."""
    user = ["setpriv", "--reuid=65534", "--regid=65534", "--clear-groups"]
    # cp(1) would first truncate its target, which clears the bits too.
    program = "import os; os.copy_file_range(0, 1, 100)"
    put(f"{A}/setid", b"")
    for prefix, want in (([], 0o6777), (user, 0o777), (["setpriv", "--bounding-set=-fsetid"], 0o777),
                         (["unshare", "--map-root-user"], 0o777)):
        os.chmod(f"{A}/setid", 0o6777)
        with open(f"{A}/4096", "rb") as source, open(os.open(f"{A}/setid", os.O_WRONLY), "wb") as target:
            subprocess.run([*prefix, "python3", "-c", program], stdin=source, stdout=target, check=True)
        for mount in A, B:
            same(oct(stat.S_IMODE(os.stat(f"{mount}/setid").st_mode)), oct(want), prefix, mount)

    os.mkdir(f"{A}/limited")
    os.chmod(f"{A}/limited", 0o777)
    does(1, "quota", "-b", "2M", "/limited")
    done = subprocess.run([*user, "cp", f"{A}/4096", f"{A}/limited"], env={**os.environ, "LC_ALL": "C"},
                          capture_output=True, text=True, check=False)
    check(done.returncode and os.strerror(errno.EDQUOT) in done.stderr, done)
    check(DATA.startswith(get(f"{B}/limited/4096")), "the part that fits")
    does(1, "quota", "-d", "/limited")


def unlock_waits_for_stopped_fused(ending):
    """Returns False if fused has sent its write before it was stopped."""
    (fused,) = (pid for pid in restarts.pids(1, "fused") if A.encode() in get(f"/proc/{pid}/cmdline"))
    name = f"stopped{entries()}"
    holder, waiter = Locker(f"{SECOND}/lock"), Locker(f"{B}/lock")
    holder.must("flock", "ex", True)
    must_wait(waiter, "flock", "ex", True)
    fd = hold(name)
    os.kill(fused, signal.SIGSTOP)
    try:
        holder.ask("flock", "un")
        put(f"{SECOND}/{name}.other", b"other calls go on")
        is_held = os.stat(f"{SECOND}/{name}").st_size == 0
        check(not is_held or (holder.is_silent() and waiter.is_silent()), "the unlock has passed the write")
    finally:
        os.kill(fused, ending)
    same((holder.answer(), waiter.answer()), ("ok", "ok"))
    if ending == signal.SIGCONT:
        same(get(f"{B}/{name}") == HELD, True, "written under the lock")
    elif is_held:
        fails(errno.EIO, os.fsync, fd)
    # It can report a lost write too.
    with contextlib.suppress(OSError):
        os.close(fd)
    end_all()
    return is_held


def keep_filling(name, fill, errors):
    """A file is whole, unless one of the calls up to its close has failed with one of the errors."""
    for n in itertools.count():
        try:
            with open(f"{A}/{name}.{n}", "wb", 0) as file:
                fill(file)
        except OSError as e:
            check(e.errno in errors, name, e)
        else:
            same(get(f"{B}/{name}.{n}") == PART, True, name, n)
            os.unlink(f"{B}/{name}.{n}")
        yield


def check_fault(fault, errors=()):
    fills = {"written": lambda file: write_in_pieces(file, 4000, PART),
             "copied": lambda file: copy(file, "part")}
    workers = [restarts.Worker(keep_filling, f"{fault.__name__}.{name}", fill, errors)
               for name, fill in fills.items()]
    for worker in workers:
        worker.goes_on(1)
    fault(1)
    for worker in workers:
        worker.goes_on(1)
        worker.finish()


if sys.platform == "linux":
    check_unprivileged_copies()
    retry(lambda: unlock_waits_for_stopped_fused(signal.SIGCONT), "a stop while a write is held back")
    put(f"{A}/part", PART)
    if TAKES_OVER:
        check_fault(restarts.kill_fused, [errno.EIO])
    check_fault(restarts.kill_raftd)
    if TAKES_OVER:
        retry(lambda: unlock_waits_for_stopped_fused(signal.SIGKILL), "a kill while a write is held back")
