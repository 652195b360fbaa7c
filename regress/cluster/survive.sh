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

# survive.sh: working directories, bind mounts, open files, locks and lock waits outlast the death
# of raftd, of fused (from Linux 6.9) and of both, dfsctl restart and a resync.

# shellcheck source=regress/lib.sh
. "$(dirname "$0")/../lib.sh"
[ "$(uname -s)" = Linux ] || skip "needs mount namespaces and cluster-wide locks"
cluster_up 3 -g "lock lease 3600" -o "timeout $((2 * LIMIT))" -o "ahead no"
private_programs
takes_over || echo "SKIPPED: $NAME: the death of fused: needs Linux 6.9"

# --- locks and unlinked files are freed when their holder or their mount ends
lockers $((5 * LIMIT)) <<'EOP' || fail "freeing"
from files import does
import restarts

def inodes():
    s = os.statvfs(B)
    return s.f_files - s.f_ffree

def hold_unlinked():
    holder = Locker(f"{A}/unlinked", os.O_RDWR | os.O_CREAT)
    holder.must("write", "data")
    holder.must("fsync")
    holder.must("lock", "ex")
    holder.must("flock", "ex")
    os.unlink(f"{B}/unlinked")
    eventually(lambda: inodes() == before + 1)
    return holder

def all_is_freed(*what):
    eventually(lambda: not shown(2), "locks", *what)
    eventually(lambda: inodes() == before, "inodes", *what)
    eventually(lambda: json.loads(does(1, "-j", "show", "mounts"))["mounts"][0]["open"] == 0, *what)

before = inodes()
for fault in [restarts.kill_raftd, restarts.restart] + [restarts.kill_both] * TAKES_OVER:
    holder = hold_unlinked()
    fault(1)
    holder.must("close")
    all_is_freed("close", fault)
    holder.leave()

    holder = hold_unlinked()
    fault(1)
    force_remount(1)
    all_is_freed("unmount", fault)
    holder.end()

holder = hold_unlinked()
with restarts.raftd_down(1):
    os.kill(holder.pid, signal.SIGKILL)
holder.end()
ctl("wait", 1)
all_is_freed("exit while raftd is down")
EOP

# --- changes made while raftd was down reach the kernel's caches
lockers $((5 * LIMIT)) <<'EOP' || fail "remote changes"
import restarts

for role in "leader", "follower":
    node = leader() if role == "leader" else leader() % 3 + 1
    near, far = f"{MOUNTS[node - 1]}/{role}", f"{MOUNTS[node % 3]}/{role}"
    os.makedirs(f"{near}/dir")
    names = ["changed", "removed", "replaced", "dir/file"]
    for name in names:
        put(f"{near}/{name}", b"old" * 3000)
        get(f"{near}/{name}")
    check(not there(f"{near}/added"))
    os.listdir(near)
    reader = Locker(f"{near}/changed", os.O_RDONLY)
    reader.must("read", 3, want="=old")

    new = b"new" * 4000
    with restarts.raftd_down(node):
        put(f"{far}/changed", new)
        os.chmod(f"{far}/changed", 0o600)
        os.unlink(f"{far}/removed")
        put(f"{far}/added", new)
        put(f"{far}/temporary", new)
        os.rename(f"{far}/temporary", f"{far}/replaced")
        os.rename(f"{far}/dir", f"{far}/moved")
        os.mkdir(f"{far}/dir")
        put(f"{far}/dir/file", new)

    # These come first, because open(2) would refresh the caches by itself.
    eventually(lambda: reader.do("read", 3) == "=new")
    eventually(lambda: not there(f"{near}/removed"))
    eventually(lambda: os.stat(f"{near}/changed").st_mode & 0o777 == 0o600)
    for name in "changed", "replaced", "added", "dir/file":
        eventually(lambda: os.stat(f"{near}/{name}").st_size == len(new), name)
        check(get(f"{near}/{name}") == new, name)
    same(sorted(os.listdir(near)), ["added", "changed", "dir", "moved", "replaced"])
    reader.leave()
    ctl("wait", node)
EOP

# --- everything that a program can hold
for n in $NODE_LIST; do
	mount_more "$n" "$CLUSTER/n$n/snap" "snapshots yes"
done
lockers $((10 * LIMIT)) <<'EOP' || fail "survival"
from files import does
import restarts

OLD, SIZE = b"snapshot" * 2000, 16000

def uncached(fd):
    os.posix_fadvise(fd, 0, 0, os.POSIX_FADV_DONTNEED)
    return os.pread(fd, 2 * SIZE, 0)

class Container(Locker):
    """A process that works in a bind mount, in a mount namespace of its own."""

    def attempt(self, call, *args):
        try:
            return str(call(*args) or "ok").encode()
        except (AssertionError, OSError):
            report()
            return b"failed"

    def open(self, node, _):
        self.top, self.far = f"{CLUSTER}/bound", f"{MOUNTS[node % 3]}/site"
        restarts.unshare()
        restarts.bind(f"{MOUNTS[node - 1]}/site", self.top)
        os.chdir(f"{self.top}/cwd")
        same(libc.mount(b"none", b"../tmpfs", b"tmpfs", 0, None), 0)
        put("../tmpfs/mark", b"mark")
        self.directory = os.open("..", os.O_RDONLY)
        self.snapshot = os.open(f"{CLUSTER}/n{node}/snap/first/site/page", os.O_RDONLY)
        self.files = [os.open(name, os.O_RDWR | os.O_CREAT | os.O_TRUNC) for name in ("open", "gone")]
        os.unlink("gone")
        self.change()

    def change(self):
        self.data = os.urandom(SIZE)
        for fd in self.files:
            same(os.pwrite(fd, self.data, 0), SIZE)
            os.fsync(fd)

    def do_check(self):
        same(os.getcwd(), f"{self.top}/cwd")
        same(os.listdir("."), ["open"])
        same(sorted(os.listdir(self.directory)), ["cwd", "page", "tmpfs"])
        same(get(f"{self.top}/page"), b"live")
        same(get(f"{self.top}/tmpfs/mark"), b"mark")
        check(uncached(self.snapshot) == OLD, "snapshot")
        same([uncached(fd) == self.data for fd in self.files], [True, True])
        same([os.fstat(fd).st_nlink for fd in self.files], [1, 0])
        self.change()
        check(get(f"{self.far}/cwd/open") == self.data, "the write is not on the other node")
        os.mkdir("made")
        os.rmdir(f"{self.top}/cwd/made")

def mount_table():
    return [line for line in get("/proc/self/mountinfo").decode().splitlines() if f" {CLUSTER}/" in line]

def survives(node, faults):
    near, far = MOUNTS[node - 1], MOUNTS[node % 3]
    container = Container(node)
    holder, rival = Locker(f"{near}/held"), Locker(f"{far}/held")
    holder.must("lock", "ex", 10, 10)
    holder.must("flock", "ex")
    blocker, waiter = Locker(f"{far}/awaited"), Locker(f"{near}/awaited")
    for fault in faults:
        print(f"node {node}: {fault.__name__}", flush=True)
        blocker.must("lock", "ex")
        must_wait(waiter, "lock", "ex", 0, 0, True)
        fault(node)
        same(mount_table(), mounts)
        container.must("check")

        rival.must("lock", "sh", 15, 1, want="EAGAIN")
        rival.must("flock", "sh", want="EAGAIN")
        rival.must("lock", "ex", 0, 10)
        rival.must("lock", "un")
        holder.must("write", "still")
        holder.must("fsync")

        if fault is restarts.upgrade and not TAKES_OVER:
            same(waiter.answer(), "ENOLCK")
            must_wait(waiter, "lock", "ex", 0, 0, True)
        check(waiter.is_silent(), "the wait has ended")
        blocker.must("lock", "un")
        same(waiter.answer(), "ok")
        blocker.must("lock", "ex", want="EAGAIN")
        waiter.must("lock", "un")
    holder.must("close")
    rival.must("lock", "ex")
    rival.must("flock", "ex")
    end_all()
    eventually(lambda: not shown(node))

def kill_raftd_of_leader(node):
    messages = "lost child: raftd", "raftd: restarting", " resumed"
    restarts.make_leader(node)
    before = [restarts.logged(node, text) for text in messages]
    restarts.kill_raftd(node)
    for text, count in zip(messages, before):
        eventually(lambda: restarts.logged(node, text) > count, text)

def kill_raftd_of_follower(node):
    restarts.make_leader(node % 3 + 1)
    restarts.kill_raftd(node)

for name in "cwd", "tmpfs":
    os.makedirs(f"{A}/site/{name}")
for name, data in ("site/page", OLD), ("held", b""), ("awaited", b""):
    put(f"{A}/{name}", data)
does(1, "snapshot", "take", "first")
put(f"{A}/site/page", b"live", os.O_TRUNC)
everywhere("awaited")
mounts = mount_table()
survives(1, [kill_raftd_of_leader, restarts.upgrade, restarts.upgrade, kill_raftd_of_follower])
survives(2, [restarts.kill_raftd_twice, restarts.resync, restarts.upgrade])
if TAKES_OVER:
    survives(3, [restarts.kill_fused, restarts.kill_fused, restarts.upgrade, restarts.kill_both])
EOP

# --- dfsctl restart and the configuration; an expired lease
lockers $((5 * LIMIT)) <<'EOP' || fail "restart"
from files import attempt, command
import restarts

def as_user(*words):
    return subprocess.run(command(1, *words), user=65534, group=0, extra_groups=[]).returncode

def has_lost_its_lock(holder):
    eventually(lambda: holder.do("read") == "EIO")
    holder.must("write", "too late", want="EIO")
    holder.must("fsync", want="EIO")
    holder.must("close", want="EIO")
    holder.leave()

holder, rival, bystander = Locker(f"{A}/held"), Locker(f"{B}/held"), Locker(f"{A}/awaited")
holder.must("lock", "ex")
pids = restarts.pids(1)
same((as_user("show", "mounts"), as_user("restart")), (0, 1))
restarts.edit_conf(1, "lock lease 3600", "lock lease never")
done = attempt(1, "restart")
check(done.returncode == 1 and done.stderr and not done.stdout, done)
same(restarts.pids(1), pids)
holder.must("fsync")
rival.must("lock", "ex", want="EAGAIN")

# A reload refuses this change.
restarts.edit_conf(1, "lock lease never", "lock lease 5")
same(attempt(1, "reload").returncode, 1)
restarts.restart(1)
has_lost_its_lock(holder)
rival.must("lock", "ex", 0, 0, True)
rival.must("lock", "un")

holder = Locker(f"{A}/held")
holder.must("lock", "ex")
must_wait(rival, "lock", "ex", 0, 0, True)
with restarts.raftd_down(1):
    same(rival.answer(), "ok")
    rival.must("write", "taken")
    rival.must("fsync")
ctl("wait", 1)
has_lost_its_lock(holder)
same(get(f"{A}/held"), b"taken")
bystander.must("write", "unaffected")
bystander.must("fsync")
end_all()

# A mount with other flags is replaced, and its neighbour is not.
reader = Locker(f"{CLUSTER}/n1/snap/first/site/page", os.O_RDONLY)
restarts.edit_conf(1, "ahead no", "ahead no\n\tnoexec yes")
restarts.restart(1)
check(os.statvfs(A).f_flag & os.ST_NOEXEC)
reader.must("read", 8, want="=snapshot")
end_all()
EOP
must_trees_equal .
dfsctl 1 verify || fail "see above"
