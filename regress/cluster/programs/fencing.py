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

# cluster_up 3 -g "lock lease 5" -o "timeout $((2 * LIMIT))" -o "ahead no"
"""Once a rival has a lock, its former holder changes no file, whether it was killed or still runs.
Node 1 has the holders, and the leader, node 2, has the rivals."""

import contextlib
import itertools
import json
import mmap
import os
import shutil
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import restarts
from files import attempt, does
from lockers import TAKES_OVER, TOP, Locker, ctl, dfsctl, end_all, holders, waiters
from nodes import CLUSTER, A, B, check, eventually, get, put, same, skip

if sys.platform != "linux":
    skip("needs cluster-wide locks and partitions")

HOLDER = f"{TOP}/regress/cluster/programs/fencing_holder.py"
# Further mounts of node 1, with "fence mount".
SECOND, VOLUME = f"{CLUSTER}/n1/second", f"{CLUSTER}/n1/volume"
NUMBERS = itertools.count()
# The processes that would outlive a failed test, each as a pidfd.
STARTED = []


def kill_started():
    while STARTED:
        with contextlib.suppress(ProcessLookupError):
            signal.pidfd_send_signal(STARTED.pop(), signal.SIGKILL)


def add_to_conf(text):
    with open(f"{CLUSTER}/n1/conf", "a") as conf:
        conf.write(text)
    same(does(1, "reload"), b"ok\n")


def add_mount(point):
    os.mkdir(point)
    add_to_conf(f'mount "{point}" {{\n\ttimeout 600\n\tfence mount\n}}\n')
    eventually(lambda: os.path.ismount(point) and os.listdir(point) is not None)


def take(name, how="flock"):
    """Takes the lock on node 2, which waits until the lease of node 1 has run out."""
    rival = Locker(f"{B}/{name}")
    if how == "flock":
        rival.must("flock", "ex", True)
    else:
        rival.must("lock", "ex", 0, 0, True)
    return rival


def wait_until_confirmed(*names):
    """Node 1 gets a lock that it has lost only after it has drained its mounts."""
    ctl("wait", 1)
    for name in names:
        eventually(lambda name=name: attempt(1, "lock", "-w", "0", f"/{name}", "true").returncode == 0, name)


def state_of(directory):
    paths = [f"{directory}/{name}" for name in sorted(os.listdir(directory))]
    return [(path, get(path)[:20], os.stat(path).st_mode, os.listxattr(path)) for path in paths]


@contextlib.contextmanager
def cut():
    ctl("cut", 1)
    yield
    ctl("heal")


@contextlib.contextmanager
def cut_then_restart():
    with cut():
        yield
        restarts.kill(1, "raftd")
        if TAKES_OVER:
            restarts.kill(1, "fused")


@contextlib.contextmanager
def cut_then_resync():
    """The mounts outlast their node's session, and two raftd processes."""
    before = restarts.logged(1, "resync: complete")
    with cut():
        yield
        with restarts.raftd_down(1):
            put(f"{CLUSTER}/n1/db/resync", b"begun\n")
    eventually(lambda: restarts.logged(1, "resync: complete") > before)


@contextlib.contextmanager
def late_mounts():
    """The mounts are stopped while raftd returns, and raftd is replaced before they continue."""
    with restarts.raftd_down(1):
        yield
        fused = restarts.pids(1, "fused")
        starts = restarts.logged(1, "recovered")
        for pid in fused:
            os.kill(pid, signal.SIGSTOP)
    eventually(lambda: restarts.logged(1, "recovered") > starts)
    restarts.kill(1, "raftd")
    for pid in fused:
        os.kill(pid, signal.SIGCONT)


class Holder:
    """Runs fencing_holder.py on two mounts of node 1, under a lock of this kind."""

    def __init__(self, kind):
        self.name = f"{kind}.{next(NUMBERS)}"
        self.lock, self.report = f"{self.name}.lock", f"{CLUSTER}/{self.name}"
        self.directories = [f"{self.name}.a", f"{self.name}.b"]
        put(f"{A}/{self.lock}", b"")
        put(self.report, b"")
        for directory in self.directories:
            os.mkdir(f"{A}/{directory}")
        paths = [f"{mount}/{directory}" for mount, directory in zip((A, SECOND), self.directories, strict=True)]
        own = kind if kind in ("flock", "fcntl") else "none"
        command = [sys.executable, HOLDER, own, f"{A}/{self.lock}", self.report, *paths]
        self.process = None
        if kind == "hook":
            once = f"[ -s {self.report} ] || exec {' '.join(command)}"
            add_to_conf(f'hook once {{\non change /none\nlock /{self.lock}\nuser root\ntimeout 600\nrun "{once}"\n}}\n')
        elif kind == "command":
            self.process = subprocess.Popen(dfsctl(1, "lock", f"/{self.lock}", *command))
        else:
            self.process = subprocess.Popen(command)
        eventually(lambda: get(self.report).endswith(b"\n"), kind)
        self.pid = int(get(self.report))
        STARTED.append(os.pidfd_open(self.pid))

    def begin_and_die(self):
        os.kill(self.pid, signal.SIGUSR1)
        eventually(lambda: get(self.report).count(b"\n") == 2)
        # Each thread but the first has finished its call, or waits in the kernel.
        tasks = f"/proc/{self.pid}/task"
        eventually(lambda: all(b") R " not in get(f"{tasks}/{it}/stat") for it in os.listdir(tasks)))
        os.kill(self.pid, signal.SIGKILL)

    def state(self):
        return [state_of(f"{B}/{directory}") for directory in self.directories]

    def wait(self):
        if self.process:
            self.process.wait()
        eventually(lambda: not os.path.exists(f"/proc/{self.pid}"))


def a_killed_holder_changes_nothing(kind, outage):
    holder = Holder(kind)
    with outage():
        holder.begin_and_die()
        rival = take(holder.lock, "fcntl" if kind == "fcntl" else "flock")
        for directory in holder.directories:
            for name in os.listdir(f"{B}/{directory}"):
                put(f"{B}/{directory}/{name}", b"rival")
        before = holder.state()
    holder.wait()
    rival.leave()
    if kind == "hook":
        restarts.edit_conf(1, f"lock /{holder.lock}\n", "")
        does(1, "reload")
    wait_until_confirmed(holder.lock)
    same(holder.state(), before, kind, outage.__name__)


def a_command_releases_its_lock_after_its_changes():
    """raftd is back before the lease ends, but the mounts still hold the killed command's changes."""
    holder = Holder("command")
    rival = Locker(f"{B}/{holder.lock}")
    rival.ask("flock", "ex", True)
    eventually(lambda: waiters(2, rival.pid))
    with restarts.raftd_down(1):
        holder.begin_and_die()
    same(rival.answer(), "ok")
    before = holder.state()
    holder.wait()
    rival.leave()
    wait_until_confirmed(holder.lock)
    same(holder.state(), before)


class Program(Locker):
    """An unprivileged process that has a lock file open, and changes the files in a directory."""

    uid = 65534

    def open(self, path, flags):
        os.setresuid(self.uid, self.uid, self.uid)
        super().open(path, flags)

    def do_prepare(self, directory):
        os.mkdir(directory)
        self.directory = directory
        for name in "data", "unsynced":
            put(f"{directory}/{name}", b"first")
        self.map_files()
        os.mkdir(f"{directory}/dir")
        for name in "removed", "renamed":
            put(f"{directory}/{name}", b"first")

    def map_files(self):
        """A thread opens the files, and has exited when they are used."""
        with ThreadPoolExecutor(1) as pool:
            self.data, self.unsynced = (pool.submit(os.open, f"{self.directory}/{name}", os.O_RDWR).result()
                                        for name in ("data", "unsynced"))
        self.mapping, self.unsynced_mapping = mmap.mmap(self.data, 0), mmap.mmap(self.unsynced, 0)

    def do_store(self, text):
        for mapping in self.mapping, self.unsynced_mapping:
            mapping[:] = text.encode()

    def do_load(self):
        """A system call gets EFAULT where the program itself would get SIGBUS."""
        _, pipe = os.pipe()
        results = {self.attempt(os.write, pipe, it) for it in (self.mapping, self.unsynced_mapping)}
        return b" ".join(sorted(results)).decode()

    def do_map_again(self):
        for mapping, fd in (self.mapping, self.data), (self.unsynced_mapping, self.unsynced):
            mapping.close()
            with contextlib.suppress(OSError):
                os.close(fd)
        self.map_files()

    def do_msync(self):
        self.mapping.flush()

    def do_append(self, text):
        os.pwrite(self.data, text.encode(), 5)

    def do_fsync_data(self):
        os.fsync(self.data)

    def do_changes(self):
        """Tries every kind of change in a new thread, and returns the different results."""
        def at(name):
            return f"{self.directory}/{name}"
        changes = [
            (self.do_append, "more"), (put, at("created"), b"x"), (os.mkdir, at("made")),
            (os.symlink, "x", at("symlink")), (os.mkfifo, at("fifo")), (os.link, at("data"), at("link")),
            (os.unlink, at("removed")), (os.rmdir, at("dir")), (os.rename, at("renamed"), at("moved")),
            (os.truncate, at("data"), 5), (os.chmod, at("data"), 0o600), (os.utime, at("data")),
            (os.setxattr, at("data"), "user.x", b"1"), (os.posix_fallocate, self.data, 0, 5),
            (lambda: os.close(os.open(self.directory, os.O_TMPFILE | os.O_WRONLY)),),
        ]
        with ThreadPoolExecutor(1) as pool:
            results = {pool.submit(self.attempt, *change).result() for change in changes}
        return b" ".join(sorted(results)).decode()

    def do_close_and_create(self):
        with contextlib.suppress(OSError):
            os.close(self.fd)
        os.mkdir(f"{self.directory}/after")

    def do_bequeath(self):
        """Leaves a copy of the descriptor to a child, and returns its ID."""
        child = os.fork()
        if child == 0:
            self.mapping.close()
            self.unsynced_mapping.close()
            os.closerange(0, self.fd)
            os.closerange(self.fd + 1, 1024)
            signal.pause()
        return child


class Stranger(Program):
    """A Program of another user."""

    uid = 65533


def program(mount, name, *lock):
    """A Program with the directory `name`, and the lock file `name`.lock."""
    process = Program(f"{mount}/{name}.lock", os.O_RDWR | os.O_CREAT)
    process.must("prepare", f"{mount}/{name}")
    if lock:
        process.must(*lock)
    return process


def with_pid(pid, start):
    """Calls `start` until the process that it returns has this ID."""
    for _ in range(100):
        with open("/proc/sys/kernel/ns_last_pid", "w") as last:
            last.write(str(pid - 1))
        process = start()
        if process.pid == pid:
            return process
        process.end()
    raise AssertionError("cannot reuse", pid)


def fenced_in_health():
    problems = json.loads(attempt(3, "-j", "health").stdout)["problems"]
    return [problem for problem in problems if problem["kind"] == "fenced"]


def a_running_holder_is_fenced_until_it_closes():
    os.chmod(A, 0o777)
    locks = {"flock": ("flock", "ex"), "fcntl": ("lock", "ex"), "ofd": ("ofd", "ex"), "shared": ("flock", "sh")}
    fenced = {name: program(A, name, *lock) for name, lock in locks.items()}
    bystander = program(A, "bystander", "flock", "ex")
    leader, worker = program(VOLUME, "service", "flock", "ex"), program(VOLUME, "worker")
    parent = program(A, "parent", "flock", "ex")
    for process in parent, fenced["fcntl"]:
        STARTED.append(os.pidfd_open(int(process.do("bequeath"))))
    parent.end()
    shutil.copy(shutil.which("sleep"), f"{SECOND}/running")
    running = subprocess.Popen([f"{SECOND}/running", "600"])
    STARTED.append(os.pidfd_open(running.pid))
    # The holders must still be known after a restart.
    restarts.restart(1)
    with cut():
        for name in [*fenced, "service", "parent"]:
            take(f"{name}.lock", "fcntl" if name in ("fcntl", "ofd") else "flock").leave()
        put(f"{B}/running", b"", os.O_TRUNC)
    wait_until_confirmed(*(f"{name}.lock" for name in [*fenced, "service", "parent"]))
    restarts.restart(1)

    named = json.dumps(fenced_in_health())
    for name, process in fenced.items():
        check(f"process {process.pid} is fenced" in named, name, named)
    for name, process in {**fenced, "worker": worker}.items():
        before = sorted(os.listdir(f"{B}/{name}")), get(f"{B}/{name}/data")
        process.must("changes", want="EIO")
        process.must("store", "stale")
        process.must("msync", want="EIO")
        same((sorted(os.listdir(f"{B}/{name}")), get(f"{B}/{name}/data")), before, name)
    fenced["flock"].must("dup", want="EIO")
    fenced["flock"].must("append", "more", want="EIO")

    # Other processes go on: an older one of the same user, another user's with the ID of a holder that
    # has exited while its descriptor is still open, and those on a mount whose running program was
    # overwritten.
    bystander.must("changes")
    bystander.must("store", "fresh")
    bystander.must("msync")
    same(get(f"{B}/bystander/data"), b"fresh")
    namesake = with_pid(parent.pid, lambda: Stranger(f"{A}/bystander.lock", os.O_RDONLY))
    namesake.must("prepare", f"{A}/namesake")
    put(f"{SECOND}/beside", b"x")

    for process in *fenced.values(), leader:
        process.must("close_and_create")
    for name, process in {**fenced, "worker": worker}.items():
        process.must("load", want="EFAULT")
        process.must("map_again")
        same([get(f"{B}/{name}/{it}") for it in ("data", "unsynced")], [b"first"] * 2, name)
        process.must("store", "fresh")
        process.must("msync")
        process.must("changes")
        same(get(f"{B}/{name}/data"), b"fresh", name)
    # The child of the holder that has exited still has its descriptor.
    (left,) = fenced_in_health()
    check(f"newer processes of user {Program.uid} are fenced" in left["text"], left)
    signal.pidfd_send_signal(STARTED.pop(0), signal.SIGKILL)
    eventually(lambda: fenced_in_health() == [])
    kill_started()
    running.wait()
    end_all()


def without_a_rival_nothing_is_lost():
    """The lock of the command ends with the lease, but no other node wants it."""
    holder = program(A, "alone", "flock", "ex")
    put(f"{A}/unwanted.lock", b"")
    command = subprocess.Popen(dfsctl(1, "lock", "/unwanted.lock", "sh", "-c", "trap '' TERM; sleep 600"))
    eventually(lambda: len(holders(2)) == 2)
    holder.must("append", "1")
    holder.must("fsync_data")
    holder.must("store", "later")
    with cut():
        holder.ask("append", "2")
        eventually(lambda: len(holders(2)) == 1)
        command.wait()
    same(holder.answer(), "ok")
    wait_until_confirmed("unwanted.lock")
    holder.must("fsync_data")
    same(get(f"{B}/alone/data"), b"later2")
    holder.must("changes")
    end_all()


def the_lock_of_a_command_is_free_when_dfsctl_returns():
    def write_forever():
        for number in itertools.count():
            put(f"{A}/busy", bytes(number % 5000))
            yield

    writer = restarts.Worker(write_forever)
    for _ in range(20):
        does(1, "lock", "-w", "0", "/unwanted.lock", "true")
    writer.finish()


restarts.make_leader(2)
add_mount(SECOND)
add_mount(VOLUME)
try:
    a_running_holder_is_fenced_until_it_closes()
    without_a_rival_nothing_is_lost()
    the_lock_of_a_command_is_free_when_dfsctl_returns()
    a_command_releases_its_lock_after_its_changes()
    a_killed_holder_changes_nothing("flock", cut)
    a_killed_holder_changes_nothing("fcntl", cut_then_restart)
    a_killed_holder_changes_nothing("flock", cut_then_resync)
    a_killed_holder_changes_nothing("command", late_mounts)
    a_killed_holder_changes_nothing("hook", cut)
finally:
    kill_started()
