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

# halfway.sh: nodes are killed in the middle of what takes more than one step:
# their first meeting, the room of a long file that was cut, what a dead node had
# held.  Whoever is left, or has come back, brings it to its end.  Needs a disk.

. "$(dirname "$0")/../lib.sh"
# Seconds, in place of nine minutes.
DFSD_DEAD_AFTER=5
export DFSD_DEAD_AFTER
cluster_up 3

lockers $((5 * LIMIT)) <<'EOP' || fail "see above"
import contextlib
import resource
import threading

ALL = range(1, len(MOUNTS) + 1)


def family(node):
    """All processes, raftd and fused before their parent."""
    parent = get(f"{CLUSTER}/n{node}/pid").decode().strip()
    children = subprocess.run(["pgrep", "-P", parent], capture_output=True, text=True)
    return [int(pid) for pid in [*children.stdout.split(), parent]]


def kill(pids):
    # A parent that still runs would start another raftd.
    for pid in pids:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGSTOP)
    for pid in pids:
        # Those that are left end by themselves, too.
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)


def ended(pids):
    """Who waits for its disk ends after that, and Linux shows a zombie with threads ("l")."""
    def is_left(pid):
        state = subprocess.run(["ps", "-o", "stat=", "-p", str(pid)], capture_output=True, text=True).stdout
        return state != "" and (state[0] != "Z" or "l" in state)
    eventually(lambda: not any(map(is_left, pids)))


def ctl_fails(*words):
    """Some of the nodes die on the way."""
    subprocess.run(["sh", f"{TOP}/regress/cluster/ctl", "-d", CLUSTER, *map(str, words)],
                   stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)


def used(near):
    s = os.statvfs(near)
    return s.f_blocks - s.f_bfree, s.f_files - s.f_ffree


def comes_to(near, want):
    """statfs(2) tells what it told before where raftd takes a second."""
    eventually(lambda: used(near) == want, want)


def kill_when_begun(near, node, full, end_of_it):
    """Kills a node as soon as room comes back; true if that was before all had."""
    pids = family(node)
    end = time.monotonic() + LIMIT
    while used(near) == full:
        check(time.monotonic() < end, "nothing comes back")
    kill(pids)
    left = used(near)
    print("used before, and when the leader was killed:", full, left)
    ended(pids)
    ctl("kill", node)
    return left != end_of_it


def midway(case, *sizes):
    """Once more where the end was quicker than the kill."""
    check(any(case(size) for size in tries(sizes, case.__name__)), case.__name__, "never in time")


def die_at_first_start(node, name):
    # ctl notes the parent when it runs already.
    eventually(lambda: get(f"{CLUSTER}/n{node}/pid") and there(f"{CLUSTER}/n{node}/db/{name}"))
    pids = family(node)
    kill(pids)
    ended(pids)


def die_when_met(node, pids):
    db = f"{CLUSTER}/n{node}/db"
    end = time.monotonic() + LIMIT
    while not there(f"{db}/peers.new") and not there(f"{db}/peers"):
        check(time.monotonic() < end, node, "meets nobody")
    kill(pids)
    ended(pids)


# Each node dies once at each of three moments of its first start.
for first in range(len(MOUNTS)):
    one, other, last = [(first + i) % len(MOUNTS) + 1 for i in range(len(MOUNTS))]
    ctl("stop", *ALL)
    for node in ALL:
        os.unlink(f"{CLUSTER}/n{node}/pid")
        subprocess.run(["rm", "-rf", f"{CLUSTER}/n{node}/db"], check=True)
    starting = threading.Thread(target=ctl_fails, args=("start", *ALL))
    starting.start()
    die_at_first_start(one, "key")
    die_at_first_start(other, "runs")
    eventually(lambda: there(f"{CLUSTER}/n{last}/db/runs"))
    starting.join()
    meeting = threading.Thread(target=die_when_met, args=(last, family(last)))
    meeting.start()
    ctl("start", one, other)
    meeting.join()
    ctl("start", *ALL)
    ctl("wait", *ALL)
    put(f"{A}/met", b"%d" % first)
    everywhere("met")
os.unlink(f"{A}/met")
eventually(lambda: used(A)[1] == 1)
before = used(A)


def cut_long(extents):
    """The leader frees a thousand of them by an entry."""
    lead = leader()
    near, far = [m for i, m in enumerate(MOUNTS) if i + 1 != lead]
    comes_to(near, before)
    fd = os.open(f"{near}/long", os.O_RDWR | os.O_CREAT | os.O_EXCL)
    for i in range(extents):
        os.pwrite(fd, b"x", i << 20)
    os.fsync(fd)
    eventually(lambda: there(f"{far}/long"))
    full = before[0] + extents, before[1] + 1
    comes_to(near, full)
    cut = threading.Thread(target=os.truncate, args=(f"{far}/long", 0))
    cut.start()
    early = kill_when_begun(near, lead, full, (before[0], before[1] + 1))
    cut.join()
    same(os.fstat(fd).st_size, 0)
    os.close(fd)
    comes_to(near, (before[0], before[1] + 1))
    os.unlink(f"{near}/long")
    ctl("start", lead)
    ctl("wait", lead)
    comes_to(near, before)
    return early


def free_held(files):
    """What a dead node has held open the leader looks at bit by bit."""
    lead = leader()
    away = lead % len(MOUNTS) + 1
    near, = [m for i, m in enumerate(MOUNTS) if i + 1 not in (lead, away)]
    comes_to(near, before)
    names = [f"held.{i}" for i in range(files)]
    held = [os.open(f"{MOUNTS[away - 1]}/{name}", os.O_WRONLY | os.O_CREAT) for name in names]
    # Otherwise they are lost if that node stands still while another wants them.
    os.fsync(held[-1])
    for name in names:
        os.unlink(f"{near}/{name}")
    full = before[0], before[1] + len(names)
    comes_to(near, full)
    ctl("kill", away)
    early = kill_when_begun(near, lead, full, before)
    for fd in held:
        with contextlib.suppress(OSError):
            os.close(fd)
    ctl("start", lead)
    ctl("wait", lead)
    comes_to(near, before)
    ctl("start", away)
    ctl("wait", away)
    return early


midway(cut_long, 12_000, 24_000, 48_000)
resource.setrlimit(resource.RLIMIT_NOFILE, (8192, 8192))
midway(free_held, 2000, 4000, 8000)
EOP
must_within "$LIMIT" rooms_equal
must_trees_equal .
