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

"""eventfaults.py: "events yes" disturbs no other program, however slow the events process is.
No call of that process is ever executed, and watchers are woken if they have lost events."""

# setup: [ "$(uname -s)" = Linux ] || skip "needs inotify"
# cluster_up 3 -o "events no" -o "timeout 600"
# setup: grep -q '^net=netns' "$CLUSTER/cluster" || skip "no network namespaces"
# afterwards: must_trees_equal .

import contextlib
import ctypes
import errno
import faulthandler
import fcntl
import itertools
import mmap
import os
import select
import shutil
import signal
import socket
import subprocess
import time

from files import command, does
from lockers import TAKES_OVER
from nodes import (
    CLUSTER,
    LIMIT,
    A,
    B,
    C,
    check,
    eventually,
    get,
    libc,
    mkfile,
    processes,
    put,
    retrying,
    same,
)
from restarts import (
    Worker,
    ctl,
    kill_fused,
    kill_raftd,
    logged,
    make_leader,
    pids,
    restart,
    resync,
)
from watchers import (
    MARKER,
    SENTINELS,
    Watch,
    events_process,
    has_exited,
    losses,
    new_directory,
    set_option,
    settle,
    status,
    unless_lost,
)

ROUNDS = int(os.environ.get("ROUNDS", "3"))
# The bound of fused's queue in events, and the longest wait of a program for one in seconds.
QUEUE_MAX, PATIENCE = 32768, 1
TXN_MAX = 1024
MS_BIND, MNT_DETACH = 0x1000, 2
PIDFD_GETFD = 438
# The number of unlinkat(2), and those of poll(2), ppoll(2) and restart_syscall(2).
UNLINKAT, *POLLS = {"x86_64": (263, 7, 271, 219), "aarch64": (35, 73, 128)}[os.uname().machine]
SOURCE = f"{CLUSTER}/source"
PROGRAM = get(shutil.which("true"))
NAMES = [f"file{n}" for n in range(8)]


@contextlib.contextmanager
def suspended(pid, turn=None):
    """Stops a process during the block, or with `turn` for that many seconds at a time.  A child
    sends the signals, so that the process is continued even if this program is killed."""
    process, (reader, writer) = os.pidfd_open(pid), os.pipe()
    if (child := os.fork()) == 0:
        try:
            os.close(writer)
            is_over = False
            while not is_over:
                signal.pidfd_send_signal(process, signal.SIGSTOP)
                select.select([reader], [], [], turn)
                signal.pidfd_send_signal(process, signal.SIGCONT)
                is_over = select.select([reader], [], [], (turn or 0) / 20)[0]
        finally:
            os._exit(0)
    try:
        eventually(lambda: turn or is_stopped(pid), "not stopped", pid)
        yield
    finally:
        os.write(writer, b"x")
        os.waitpid(child, 0)
        for fd in (process, reader, writer):
            os.close(fd)


def is_stopped(pid):
    return all(status(thread)["State"].startswith("T") for thread in os.listdir(f"/proc/{pid}/task"))


def system_call(pid):
    number = get(f"/proc/{pid}/syscall").split()[0]
    return int(number) if number.isdigit() else None


def attempts(*what):
    """Yields for a loop that waits for a condition, and fails after the limit."""
    end = time.monotonic() + LIMIT
    while time.monotonic() < end:
        yield
    check(False, f"not within {LIMIT} s", *what)


@contextlib.contextmanager
def stopped():
    """Stops the events process between two calls."""
    settle()
    pid = events_process()
    for _ in attempts("always in a call"):
        eventually(lambda: system_call(pid) in POLLS)
        with suspended(pid):
            if system_call(pid) in POLLS:
                yield
                return


def slowed():
    return suspended(events_process(), 0.005)


def unread_call(pid):
    """Waits until fused has ordered a call of the stopped events process.  Returns that message."""
    (fd,) = (int(name) for name in os.listdir(f"/proc/{pid}/fd")
             if int(name) > 2 and os.readlink(f"/proc/{pid}/fd/{name}").startswith("socket:"))
    process = os.pidfd_open(pid)
    copy = libc.syscall(PIDFD_GETFD, process, fd, 0)
    os.close(process)
    check(copy >= 0, "pidfd_getfd", os.strerror(ctypes.get_errno()))
    with socket.socket(fileno=copy) as channel:
        check(select.select([channel], [], [], LIMIT)[0], "no call is due")
        return channel.recv(8192, socket.MSG_PEEK)


# A bystander is a generator.  Its first step prepares, its second makes changes on another node,
# and each further step checks what a program on the watcher's node finds.

@contextlib.contextmanager
def entered(path):
    fd = os.open(path, os.O_RDONLY)
    try:
        yield fd
    finally:
        os.close(fd)


def getcwd_in(fd):
    with contextlib.chdir(fd):
        return os.getcwd()


@contextlib.contextmanager
def bound(*paths):
    """Mounts on the first of the paths, which the mount point may leave for the others."""
    same(libc.mount(SOURCE.encode(), paths[0].encode(), None, MS_BIND, None), 0)
    try:
        yield
    finally:
        for path in paths:
            libc.umount2(path.encode(), MNT_DETACH)


def replaced_file(far, near):
    put(f"{far}/page", b"old")
    get(f"{near}/page")
    yield
    put(f"{far}/tmp", b"public")
    os.rename(f"{far}/tmp", f"{far}/page")
    put(f"{far}/tmp", b"draft")
    while True:
        yield
        same((get(f"{near}/tmp"), get(f"{near}/page")), (b"draft", b"public"))


def directory_made_again(far, near):
    yield
    for call in (os.mkdir, os.rmdir, os.mkdir):
        call(f"{far}/again")
    yield
    with entered(f"{near}/again") as fd:
        while True:
            os.mkdir("inside", dir_fd=fd)
            os.rmdir("inside", dir_fd=fd)
            same(getcwd_in(fd), f"{near}/again")
            yield


def new_program(far, near):
    yield
    put(f"{far}/true", PROGRAM, mode=0o755)
    while True:
        yield
        began = time.monotonic()
        try:
            subprocess.run([f"{near}/true"], check=True)
        except OSError as e:
            if e.errno != errno.ETXTBSY or time.monotonic() - began < PATIENCE:
                raise
            retrying("the events process has kept a program open for too long")


def new_working_directory(far, near):
    yield
    os.makedirs(f"{far}/new/below")
    yield
    with entered(f"{near}/new/below") as fd:
        while True:
            same(getcwd_in(fd), f"{near}/new/below")
            yield


def renamed_working_directory(far, near):
    """The old name is used again, as when a log directory is rotated."""
    os.makedirs(f"{far}/old/below")
    os.mkdir(f"{far}/parent")
    with entered(f"{near}/old/below") as fd, entered(f"{near}/parent"):
        yield
        os.rename(f"{far}/old", f"{far}/renamed")
        os.rename(f"{far}/renamed", f"{far}/parent/moved")
        os.mkdir(f"{far}/old")
        while True:
            yield
            check(os.path.samestat(os.stat(f"{near}/parent/moved/below"), os.fstat(fd)))
            same(getcwd_in(fd), f"{near}/parent/moved/below")
            same(os.listdir(f"{near}/old"), [])


def mount_in_new_directory(far, near):
    yield
    os.makedirs(f"{far}/tmp/point")
    os.rename(f"{far}/tmp", f"{far}/new")
    yield
    with bound(f"{near}/new/point"):
        while True:
            same(os.listdir(f"{near}/new/point"), ["mounted"])
            yield


def mount_in_renamed_directory(far, near):
    os.makedirs(f"{far}/old/point")
    with bound(f"{near}/old/point", f"{near}/new/point"):
        yield
        os.rename(f"{far}/old", f"{far}/new")
        while True:
            yield
            same(os.listdir(f"{near}/new/point"), ["mounted"])


BYSTANDERS = (
    replaced_file, directory_made_again, new_program, new_working_directory,
    renamed_working_directory, mount_in_new_directory, mount_in_renamed_directory,
)


def beside_events(bystanders, during_changes=contextlib.nullcontext, early_checks=0):
    """Repeats the checks until the events have been raised, so that the two overlap."""
    tops = [new_directory() for _ in bystanders]
    with contextlib.ExitStack() as stack:
        watch = stack.enter_context(Watch("", *tops))
        running = [
            stack.enter_context(contextlib.closing(it(f"{A}/{top}", os.path.realpath(f"{B}/{top}"))))
            for it, top in zip(bystanders, tops)
        ]

        def step():
            for it in running:
                next(it)

        step()
        with during_changes():
            for _ in range(1 + early_checks):
                step()
        has_arrived = watch.sentinel()
        for _ in attempts("no event for the sentinel"):
            step()
            watch.read()
            if has_arrived():
                break
        settle()
        step()


def growing_mapping(during_first_half=contextlib.nullcontext):
    """The byte before the size that fstat(2) reports can always be loaded."""
    top, part, parts = new_directory(), b"x" * 5000, 100
    libc.mmap.restype = ctypes.c_void_p

    def grow():
        with open(f"{A}/{top}/file", "ab", buffering=0) as file:
            for pace in (during_first_half, contextlib.nullcontext):
                with pace():
                    for _ in range(parts // 2):
                        file.write(part)
                        os.fsync(file.fileno())

    def load():
        faulthandler.enable()
        fd, size, whole = os.open(f"{B}/{top}/file", os.O_RDONLY), 0, (1 + parts) * len(part)
        length, offset = ctypes.c_size_t(whole), ctypes.c_long(0)
        start = libc.mmap(None, length, mmap.PROT_READ, mmap.MAP_SHARED, fd, offset)
        end = time.monotonic() + LIMIT
        while size < whole:
            before, size = size, os.fstat(fd).st_size
            check(size >= before, "has shrunk", before, size)
            same(ctypes.string_at(start + size - 1, 1), b"x", size)
            end = time.monotonic() + LIMIT if size > before else end
            check(time.monotonic() < end, "does not grow", size)

    put(f"{A}/{top}/file", 2 * part)
    with Watch(top, ".", "file"):
        os.truncate(f"{A}/{top}/file", len(part))
        processes(2, lambda n: (grow, load)[n]() is None)


def bystanders():
    for pace in (contextlib.nullcontext, slowed):
        with pace():
            for bystander in BYSTANDERS * ROUNDS:
                beside_events([bystander])
            growing_mapping()
    for bystander in BYSTANDERS * ROUNDS:
        beside_events([bystander], stopped)
    growing_mapping(stopped)
    # These checks pass while the process is stopped, once fused has given up waiting for it.
    beside_events(BYSTANDERS, stopped, early_checks=1)


def writers_go_on():
    top = new_directory()
    with Watch(top, ".") as watch:
        with stopped():
            for name, mount in zip(NAMES, itertools.cycle((A, C))):
                mkfile(f"{mount}/{top}/{name}")
            put(f"{B}/{top}/local", b"data")
            same(sorted(os.listdir(f"{B}/{top}")), [*NAMES, "local"])
        watch.expect(". CREATE local", ". MODIFY local", ". CLOSE_WRITE local",
                     *(f". CREATE {name}" for name in NAMES))


def followed(names, events):
    """The listing that a watcher derives from an earlier one."""
    names = set(names)
    for event in events:
        if event.kind in ("CREATE", "MOVED_TO"):
            names.add(event.name)
        elif event.kind in ("DELETE", "MOVED_FROM"):
            names.discard(event.name)
    return sorted(names)


# A remote call and a later local one, in a directory with the file "old".
OVERTAKEN = (
    ((mkfile, "new"), (os.unlink, "new")),
    ((mkfile, "new"), (os.rename, "new", "other")),
    ((os.unlink, "old"), (mkfile, "old")),
    ((os.rename, "old", "new"), (os.unlink, "new")),
    ((os.rename, "old", "new"), (mkfile, "old")),
    ((os.rename, "old", "new"), (os.rename, "new", "old")),
)


def overtaken(number, is_first):
    """If the event `is_first` in the queue, fused has ordered its call before the local change."""
    top = new_directory()
    mkfile(f"{A}/{top}/old")
    settle()
    with Watch(top, ".") as watch:
        with stopped():
            if not is_first:
                mkfile(f"{A}/{top}/earlier")
            for mount, (call, *names) in zip((A, B), OVERTAKEN[number]):
                call(*(f"{mount}/{top}/{name}" for name in names))
                unread_call(events_process())
        events = watch.take()
    same(followed(["old"], events), sorted(os.listdir(f"{C}/{top}")), events)


def partition():
    top = new_directory()
    with Watch(top, ".") as watch:
        ctl("cut", 2)
        for name in NAMES:
            mkfile(f"{A}/{top}/{name}")
        os.rename(f"{A}/{top}/file0", f"{A}/{top}/new")
        os.unlink(f"{A}/{top}/file1")
        ctl("heal")
        watch.expect(*(f". CREATE {name}" for name in NAMES),
                     ". MOVED_FROM#1 file0", ". MOVED_TO#1 new", ". DELETE file1")


def full_queue():
    flooded, top = new_directory(), new_directory()
    before = losses()
    with Watch(top, ".") as watch:
        with stopped():
            with Watch("", flooded):
                for verb in ("mkdir", "rm") * (QUEUE_MAX // TXN_MAX // 2):
                    script = "".join(f"{verb} /{flooded}/{n}\n" for n in range(TXN_MAX))
                    does(1, "txn", data=f"{script}commit\n".encode())
                mkfile(f"{A}/{top}/missed")
                eventually(lambda: losses() > before, "no loss is counted")
            # The kernel forgets the directory, which saves the time for the replay of its events.
            os.rmdir(f"{B}/{flooded}")
        watch.wait(watch.is_woken, "not woken")
        watch.expect(f". CREATE {MARKER}", f". DELETE {MARKER}")
        same(os.listdir(f"{B}/{top}"), ["missed"])
        mkfile(f"{A}/{top}/later")
        watch.expect(". CREATE later")


def closes_while_writer_restarts():
    top, names = new_directory(), [str(n) for n in range(50)]
    fds = [os.open(f"{C}/{top}/{name}", os.O_WRONLY | os.O_CREAT) for name in names]
    settle()
    with Watch(top, ".") as watch:
        restarting = subprocess.Popen(command(3, "restart"), stdout=subprocess.DEVNULL)
        for fd in fds:
            # This spreads the closes over the restart.
            with contextlib.suppress(subprocess.TimeoutExpired):
                restarting.wait(0.01)
            os.close(fd)
        same(restarting.wait(), 0)
        watch.wait(lambda: all(watch.count("CLOSE_WRITE", name) for name in names), "no close")
    ctl("wait", 3)


def close_without_quorum():
    top = new_directory()
    with open(f"{C}/{top}/file", "wb", buffering=0) as file:
        file.write(b"whole")
        os.fsync(file.fileno())
        settle()
        with Watch(top, ".") as watch:
            before = logged(3, ": no quorum")
            ctl("cut", 3)
            eventually(lambda: logged(3, ": no quorum") > before, "keeps its quorum")
            file.close()
            ctl("heal")
            watch.expect(". CLOSE_WRITE file")
    ctl("wait", 3)


def leased_file():
    """A lease makes the open of the replay fail.  The file's own watcher must still be woken."""
    top = new_directory()
    put(f"{A}/{top}/file", b"data")
    settle()
    signal.signal(signal.SIGIO, signal.SIG_IGN)
    with open(f"{B}/{top}/file", "rb") as file, Watch(top, "file") as watch:
        fcntl.fcntl(file, fcntl.F_SETLEASE, fcntl.F_RDLCK)
        before = losses()
        os.close(os.open(f"{A}/{top}/file", os.O_WRONLY))
        watch.wait(lambda: watch.count("ATTRIB"), "not woken")
        eventually(lambda: losses() > before, "no loss is counted")


def kill_events_process():
    os.kill(events_process(), signal.SIGKILL)


def replace(directory, name):
    """If the replay of this unlink(2) is executed, a file is missing."""
    os.unlink(f"{directory}/{name}")
    put(f"{directory}/{name}", name.encode(), os.O_EXCL)


def check_files(directory):
    same(sorted(os.listdir(directory)), NAMES, directory)
    for name in NAMES:
        same(get(f"{directory}/{name}"), name.encode())


@contextlib.contextmanager
def unlink_due(top, pid):
    """Stops the events process with an unlink as its next call, of a file that the kernel knows.
    The watchers of an earlier fault may have to be woken first."""
    for _ in attempts("other calls are due"):
        with Watch(top, NAMES[0]), stopped():
            for name in NAMES:
                replace(f"{A}/{top}", name)
            if f"{top}/{NAMES[0]}".encode() in unread_call(pid):
                yield
                return
        settle()


def while_due(fault, top, pid):
    """The process makes its call only when the successor serves, and the kernel has the new file."""
    with unlink_due(top, pid):
        fault()
        check_files(f"{B}/{top}")


def while_blocked(fault, top, pid):
    """The process waits in unlink(2) for a stopped fused, or for a stopped raftd that is to die."""
    (server,) = pids(2, "raftd" if fault is kill_raftd_2 else "fused")
    with contextlib.ExitStack() as stack:
        with unlink_due(top, pid):
            stack.enter_context(suspended(server))
        eventually(lambda: system_call(pid) == UNLINKAT, "not in unlink")
        fault()


def while_busy(fault, top, _):
    def churn():
        for name in itertools.cycle(NAMES):
            replace(f"{A}/{top}", name)
            yield

    worker = Worker(churn)
    worker.goes_on()
    fault()
    worker.goes_on()
    worker.finish()


def kill_fused_2():
    kill_fused(2)


def kill_raftd_2():
    kill_raftd(2)


def restart_2():
    restart(2)


def resync_2():
    resync(2)


def turn_off():
    set_option(False)


def survives(fault, when):
    print(fault.__name__, when.__name__, flush=True)
    top = new_directory()
    for name in NAMES:
        mkfile(f"{A}/{top}/{name}")
        put(f"{B}/{top}/{name}", name.encode())
    settle()
    pid, raftd, before = events_process(), pids(2, "raftd"), losses()
    with Watch(top, ".") as watch:
        when(fault, top, pid)
        if fault not in (kill_raftd_2, resync_2):
            eventually(lambda: has_exited(pid), "the old events process remains")
        if fault is turn_off:
            check_files(f"{B}/{top}")
            set_option(True)
        if fault is kill_events_process:
            # fused keeps the queue for the next process.
            created = [it.name for it in watch.take() if it.kind == "CREATE"]
            same(created[-len(NAMES):], NAMES)
        else:
            watch.wait(watch.is_woken, "not woken")
            before = before if pids(2, "raftd") == raftd else 0
            eventually(lambda: losses() > before, "no loss is counted")
            settle()
        for mount in (A, B, C):
            check_files(f"{mount}/{top}")
        mkfile(f"{A}/{top}/later")
        watch.wait(lambda: watch.count("CREATE", "later"), "events do not resume")


os.mkdir(f"{A}/{SENTINELS}")
os.mkdir(SOURCE)
mkfile(f"{SOURCE}/mounted")
make_leader(1)
set_option(True)

bystanders()
# The parent starts an events process at most every 5 s, so other tests separate these two kills.
survives(kill_events_process, while_due)
unless_lost(writers_go_on)
for number, is_first in itertools.product(range(len(OVERTAKEN)), (True, False)):
    unless_lost(overtaken, number, is_first)
unless_lost(partition)
closes_while_writer_restarts()
unless_lost(close_without_quorum)
leased_file()
full_queue()
survives(kill_events_process, while_blocked)

for when in (while_due, while_blocked, while_busy):
    survives(kill_raftd_2, when)
    if TAKES_OVER:
        survives(kill_fused_2, when)
for fault, when in itertools.product((restart_2, resync_2, turn_off), (while_due, while_busy)):
    survives(fault, when)
