#!/bin/sh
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

# surviveload.sh: while raftd is killed and dfsd is restarted, every mutation is executed exactly
# once and none fails.  When fused is killed, or with "ahead yes", every loss is reported.
#
#	ROUNDS=number	repetitions of each fault on each node (1)

# shellcheck source=regress/lib.sh
. "$(dirname "$0")/../lib.sh"
[ "$(uname -s)" = Linux ] || skip "OpenBSD does not append atomically"
export ROUNDS="${ROUNDS:-1}"
cluster_up 3 -o "timeout $((2 * LIMIT))" -o "ahead no"

lockers $((5 * ROUNDS * LIMIT)) <<'EOP' || fail "exactly once"
import itertools
import restarts
from restarts import Worker

def append(path, tag):
    fd = os.open(path, os.O_WRONLY | os.O_APPEND)
    for n in itertools.count():
        line = f"{tag} {n}\n".encode()
        same(os.write(fd, line), len(line))
        yield

def make_directories(top):
    for n in itertools.count():
        os.mkdir(f"{top}/{n}")
        yield

def cycle_names(top):
    """Each of these calls fails if it is executed twice, or makes a later one fail."""
    while True:
        os.mkdir(f"{top}/d")
        put(f"{top}/d/a", b"data", os.O_EXCL)
        os.setxattr(f"{top}/d/a", "user.a", b"1", os.XATTR_CREATE)
        os.rename(f"{top}/d/a", f"{top}/b")
        os.link(f"{top}/b", f"{top}/d/c")
        os.removexattr(f"{top}/b", "user.a")
        os.unlink(f"{top}/b")
        same(get(f"{top}/d/c"), b"data")
        os.unlink(f"{top}/d/c")
        os.rmdir(f"{top}/d")
        yield

def overwrite(path):
    """A write that is repeated late, or out of order, leaves old data."""
    fd = os.open(path, os.O_RDWR | os.O_CREAT)
    for n in itertools.count():
        for version in range(4):
            data = b"%09d%d" % (n, version) * 1000
            same(os.pwrite(fd, data, 0), len(data))
        os.fsync(fd)
        os.posix_fadvise(fd, 0, 0, os.POSIX_FADV_DONTNEED)
        check(os.pread(fd, len(data) + 1, 0) == data, n)
        yield

put(f"{A}/log", b"")
everywhere("log")
appenders, makers, others = {}, {}, []
for node, mount in enumerate(MOUNTS, 1):
    for name in "made", "cycle":
        os.mkdir(f"{mount}/{name}{node}")
    for tag in f"{node}a", f"{node}b":
        appenders[tag] = Worker(append, f"{mount}/log", tag)
    makers[node] = Worker(make_directories, f"{mount}/made{node}")
    others += Worker(cycle_names, f"{mount}/cycle{node}"), Worker(overwrite, f"{mount}/file{node}")
workers = [*appenders.values(), *makers.values(), *others]

restarts.all_go_on(workers)
for _ in range(int(os.environ["ROUNDS"])):
    for fault in restarts.kill_raftd, restarts.restart, restarts.kill_raftd_twice:
        for node in 1, 2, 3:
            fault(node)
            restarts.all_go_on(workers)
steps = {worker: worker.finish() for worker in workers}

for mount in MOUNTS:
    found = {tag: [] for tag in appenders}
    for tag, n in map(str.split, get(f"{mount}/log").decode().splitlines()):
        found[tag].append(int(n))
    for tag, worker in appenders.items():
        check(found[tag] == list(range(steps[worker])), mount, tag, len(found[tag]), steps[worker])
    for node, worker in makers.items():
        same(len(os.listdir(f"{mount}/made{node}")), steps[worker], mount)
        same(os.listdir(f"{mount}/cycle{node}"), [], mount)
print(sum(steps.values()), "steps without an error")
EOP
dfsctl 1 verify || fail "see above"

takes_over || echo "SKIPPED: $NAME: the death of fused: needs Linux 6.9"
! takes_over || lockers $((5 * ROUNDS * LIMIT)) <<'EOP' || fail "fused killed"
import collections
import itertools
import restarts
from restarts import Worker

def contents(n):
    return b"%07d\n" % n * 4000

def write_file(n, name, syncs):
    fd = os.open(f"{A}/{name}.{n}", os.O_WRONLY | os.O_CREAT | os.O_EXCL)
    try:
        for at_byte in range(0, len(contents(n)), 4000):
            write(fd, contents(n)[at_byte:at_byte + 4000])
        if syncs:
            os.fsync(fd)
    finally:
        os.close(fd)

def append(n, name):
    put(f"{A}/{name}", b"%d\n" % n, os.O_APPEND)

def noting(step, name, *args):
    """Notes each step that has succeeded.  The others must have failed with EIO."""
    with open(f"{CLUSTER}/{name}.ok", "w", buffering=1) as notes:
        for n in itertools.count():
            try:
                step(n, name, *args)
            except OSError as e:
                same(e.errno, errno.EIO, name, n)
                continue
            print(n, file=notes)
            yield

def noted(name):
    return [int(n) for n in get(f"{CLUSTER}/{name}.ok").split()]

workers = [Worker(noting, write_file, "closed", False), Worker(noting, write_file, "synced", True),
           Worker(noting, append, "appended")]
restarts.all_go_on(workers)
for _ in range(int(os.environ["ROUNDS"])):
    for fault in restarts.kill_fused, restarts.kill_both:
        fault(1)
        restarts.all_go_on(workers)
for worker in workers:
    worker.finish()

for mount in A, B:
    for name in "closed", "synced":
        same([n for n in noted(name) if get(f"{mount}/{name}.{n}") != contents(n)], [], mount, name)
    found = collections.Counter(map(int, get(f"{mount}/appended").split()))
    same([n for n in noted("appended") if n not in found], [], "lost")
    same([n for n, count in found.items() if count > 1], [], "appended twice")
EOP

grep -q '^net=netns' "$CLUSTER/cluster" || exit 0
lockers $((10 * LIMIT)) <<'EOP' || fail "ahead yes"
import contextlib
import itertools
from files import does
import restarts

class Keeper(Locker):
    """Fills a new tree on node 1, and keeps the last files open."""

    def do_fill(self, top):
        self.files = {}
        with contextlib.suppress(OSError):
            os.mkdir(f"{A}/{top}")
            for n in itertools.takewhile(lambda _: not there(f"{CLUSTER}/{top}.stop"), itertools.count()):
                name = f"{top}/{n // 50}/{n}"
                if n % 50 == 0:
                    os.mkdir(f"{A}/{top}/{n // 50}")
                self.files[name] = os.open(f"{A}/{name}", os.O_WRONLY | os.O_CREAT | os.O_EXCL)
                if n == 200:
                    put(f"{CLUSTER}/{top}.begun", b"")
                if len(self.files) > 100:
                    os.close(self.files.pop(next(iter(self.files))))

    def do_count_lost(self):
        self.lost = [fd for name, fd in self.files.items() if not there(f"{B}/{name}")]
        return len(self.lost)

    def do_sync_lost(self):
        return b" ".join({self.attempt(os.fsync, fd) for fd in self.lost}).decode()

def alarm():
    done = subprocess.run(dfsctl(1, "-j", "status"), capture_output=True)
    return json.loads(done.stdout)["alarm"] or ""

def loses(top):
    """Whether acknowledged files were pending when node 1 was cut off."""
    restarts.make_leader(2)
    keeper = Keeper(f"{A}/log")
    keeper.ask("fill", top)
    eventually(lambda: there(f"{CLUSTER}/{top}.begun"))
    ctl("cut", 1)
    # These conflict with the pending changes, so that no later raftd can commit them.
    there(f"{B}/{top}/none")
    for d in [".", *os.listdir(f"{B}/{top}")]:
        put(f"{B}/{top}/{d}/other", b"kept")
    (fused,), recoveries = restarts.pids(1, "fused"), restarts.logged(1, "recovered")
    with restarts.raftd_down(1):
        os.kill(fused, signal.SIGSTOP)
        put(f"{CLUSTER}/{top}.stop", b"")
        ctl("heal")
    # The raftd that finds the loss dies before it can tell fused.
    try:
        eventually(lambda: restarts.logged(1, "recovered") > recoveries)
        restarts.kill(1, "raftd")
    finally:
        os.kill(fused, signal.SIGCONT)
    ctl("wait", 1)
    same(keeper.answer(), "ok")
    lost = int(keeper.do("count_lost"))
    if lost:
        eventually(lambda: "acknowledged changes: lost" in alarm())
        bystander.must("fsync", want="EIO")
        bystander.must("fsync")
        keeper.must("sync_lost", want="EIO")
        same(get(f"{A}/{top}/other"), b"kept")
        print(f"{lost} open files were lost and reported")
    else:
        # Changes to closed files may have been lost.
        bystander.do("fsync")
    keeper.end()
    does(1, "reload")
    eventually(lambda: not alarm())
    return lost

restarts.edit_conf(1, "ahead no", "ahead yes")
restarts.restart(1)
bystander = Locker(f"{A}/log")
check(any(loses(f"lost{n}") for n in range(8)), "nothing was pending")
end_all()
EOP
dfsctl 2 verify || fail "see above"
