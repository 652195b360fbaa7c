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

"""rescue.py: the checks of rescue.sh, run by nodes.py.

A file is a path below /t with a digest of its data.  It can be got back if the live tree or any
snapshot has it.  Rescue commands are restore, its undo, export and import, each perhaps killed.
The only loss that they do not answer for is that of a snapshot which the schedule FAST may drop:
one that is not its newest, not held, and not the source of an unfinished restore."""

import collections
import errno
import hashlib
import json
import os
import random
import re
import select
import shlex
import shutil
import signal
import subprocess
import tarfile

from files import attempt, command, does
from lockers import ctl, pids_of
from nodes import CLUSTER, A, check, eventually, get, put, retry, same, there

SNAP, MIB = f"{CLUSTER}/snap", 1 << 20
DIRECTORIES = ("www", "mail", "db")
SIZES = (70_000, 100, 2 * MIB, 500_000)
# The period of the schedule whose snapshots may be dropped early, in seconds.
FAST = 1
SEGMENT, RESERVE = int(os.environ["DFSD_SEGMENT_MIB"]) * MIB, 64 * MIB

rng = random.Random(int(os.environ["SEED"]))
outcomes = collections.Counter()
# The files of each snapshot, by its index, as they were first read.
contents = {}
# The digest of each file that has been read, by its path, size and times.
digests = {}
# The names of the snapshots held by hand, and the source of each unfinished restore, with its path.
held, unfinished = set(), set()
# Open files that set how full the file system is.
ballast = []

# --- observing

def scan(root, known=digests):
    """The files in the tree at this mount point.  Those that are known are not read again."""
    def fail(error):
        raise error
    found = set()
    for at, _, names in os.walk(f"{root}/t", onerror=fail) if "t" in os.listdir(root) else ():
        for path in (f"{at}/{name}" for name in names if not name.startswith(".dfsd-restore-")):
            stat = os.stat(path)
            key = path.removeprefix(root), stat.st_size, stat.st_mtime_ns, stat.st_ctime_ns
            if key not in known:
                known[key] = digest(get(path))
            found.add((key[0], known[key]))
    return found

def digest(data):
    return hashlib.sha1(data).hexdigest()

def below(files, top):
    """The files at or below a path, relative to it."""
    return {(p.removeprefix(top), d) for p, d in files if f"{p}/".startswith(f"{top}/")}

def snapshots():
    """The snapshots that can be read, by name, oldest first."""
    listed = json.loads(does(1, "-j", "show", "snapshots"))["snapshots"]
    return {s["name"]: s for s in listed if s["state"] not in ("dropping", "temporary")}

def read(snapshot, known=digests):
    """The files of a snapshot; None if it is dropped meanwhile."""
    try:
        return scan(f"{SNAP}/{snapshot['name']}", known)
    except OSError:
        if snapshot["name"] in snapshots():
            raise
        return None

def files_of(snapshot):
    if snapshot["index"] not in contents:
        contents[snapshot["index"]] = read(snapshot) or set()
    return contents[snapshot["index"]]

def verify():
    """Reads all files again: the snapshots still have what they had."""
    known = {}
    for snapshot in snapshots().values():
        want = files_of(snapshot)
        check(read(snapshot, known) in (want, None), "changed", snapshot)

def space():
    status = json.loads(does(1, "-j", "status"))
    return status["bytes"], status["bytes_free"]

def disk_free():
    """What the disks have left for file data.  Freed files stay until the next checkpoint."""
    disks = [os.statvfs(f"{CLUSTER}/n{node}/db") for node in (1, 2)]
    return min((disk.f_bavail - disk.f_blocks // 32) * disk.f_frsize for disk in disks) - RESERVE

class State:
    """All that can be got back at one time."""

    def __init__(self):
        self.snapshots, self.live = snapshots(), scan(A)
        self.files = self.live.union(*map(files_of, self.snapshots.values()))

    def newest_fast(self):
        return max((s["index"] for s in self.snapshots.values() if s["period"] == FAST), default=0)

    def undo_names(self):
        return {name for name in self.snapshots if name.startswith("before-")}

    def check_kept(self, later):
        """The property."""
        check(later.newest_fast() >= self.newest_fast(), "the newest of a schedule is gone")
        protected = held | {name for name, _ in unfinished}
        same(protected - {n for n, s in later.snapshots.items() if s["held"]}, set(), "not held")
        owed = set(self.live)
        for name, snapshot in self.snapshots.items():
            if name in later.snapshots:
                owed |= files_of(snapshot)
            else:
                same(snapshot["period"], FAST, "is gone", snapshot)
                outcomes["dropped by the schedule"] += 1
        same(owed - later.files, set(), "lost")

# --- what users and administrators do

def tolerating_shortage(action, *arguments):
    try:
        action(*arguments)
    except OSError as error:
        check(error.errno in (errno.ENOSPC, errno.EDQUOT), error)

def populate():
    for directory in DIRECTORIES:
        os.makedirs(f"{A}/t/{directory}/sub")
        for number, size in enumerate(SIZES):
            put(f"{A}/t/{directory}/{'sub/' * (number % 2)}f{number}", rng.randbytes(size))
        os.link(f"{A}/t/{directory}/f0", f"{A}/t/{directory}/sub/link")
        put(f"{A}/t/{directory}/sparse", b"start")
        os.truncate(f"{A}/t/{directory}/sparse", 100_000)

def leave_free(wanted):
    """Fills or frees space with files that have no name, which snapshots therefore do not keep."""
    excess = space()[1] - wanted
    while excess < 0 and ballast:
        with ballast.pop() as file:
            excess += os.fstat(file.fileno()).st_size
    while excess > 0:
        ballast.append(os.fdopen(os.open(A, os.O_TMPFILE | os.O_RDWR)))
        size = min(excess, 8 * MIB)
        tolerating_shortage(os.posix_fallocate, ballast[-1].fileno(), 0, size)
        excess -= size

def make_mistake(live):
    """Returns the path that it has damaged."""
    if not live:
        return "/t"
    path, kind = rng.choice(sorted(live))[0], rng.randrange(6)
    directory = "/".join(path.split("/")[:3])
    print("mistake", kind, path)
    if kind == 0 and directory != path:
        shutil.rmtree(A + directory)
    elif kind == 1:
        shutil.rmtree(f"{A}/t")
        return "/t"
    elif kind == 2:
        os.unlink(A + path)
        return path
    elif kind == 3:
        tolerating_shortage(os.truncate, A + path, 0)
    elif kind == 4:
        tolerating_shortage(os.rename, A + path, f"{A}{path}.old")
    else:
        for name, _ in sorted(below(live, directory)):
            tolerating_shortage(put, A + directory + name, rng.randbytes(3000), os.O_APPEND)
    return directory

def administer(name):
    """Takes or holds a snapshot, or sets a quota."""
    kind, directory = rng.randrange(4), f"/t/{rng.choice(DIRECTORIES)}"
    fast = [s["name"] for s in snapshots().values() if s["period"] == FAST]
    if kind == 0:
        attempt(1, "snapshot", "take", name)
    elif kind == 1 and fast and not attempt(1, "snapshot", "hold", fast[-1]).returncode:
        held.add(fast[-1])
    elif kind == 2 and there(A + directory):
        does(1, "quota", "-b", rng.choice(("2M", "3M", "4M", "20M")), directory)

def drop(name):
    attempt(1, "snapshot", "release", name)
    held.discard(name)
    unfinished.difference_update([entry for entry in unfinished if entry[0] == name])
    retry(lambda: not attempt(1, "snapshot", "drop", name).returncode or name not in snapshots(),
          f"snapshot drop {name}")

# --- rescue commands

def await_restart():
    eventually(lambda: not any(attempt(n, "ls", "/").returncode for n in (1, 2)))
    ctl("wait", 1, 2)

def run(node, words, victim, has_begun, **streams):
    """Runs dfsctl.  Once it has begun, kills the victim, if any: dfsctl or a node's raftd."""
    pids = dict(line.split() for line in pids_of(victim).splitlines()) if victim in (1, 2) else {}
    with subprocess.Popen(command(node, *words), stderr=subprocess.PIPE, **streams) as process:
        if victim:
            eventually(lambda: process.poll() is not None or has_begun(process), words)
        if victim == "dfsctl":
            process.kill()
        elif victim:
            os.kill(int(pids[b"raftd"]), signal.SIGKILL)
            eventually(lambda: not there(f"/proc/{pids[b'raftd'].decode()}"))
        output, errors = process.communicate()
    if victim:
        await_restart()
        # The pins of the command end after its last change.
        eventually(lambda: not any(s["state"] == "in use" for s in snapshots().values()))
        eventually(lambda: os.listdir(SNAP))
    print(f"node {node}:", *words, f"(victim {victim}): exit {process.returncode}", errors.decode())
    check(b"unexpected reply" not in errors, errors)
    return process.returncode, output, errors

def restore(words, victim=None):
    """Returns the exit status, and the arguments that undo the restore if it has started."""
    name, source, *rest = [word for word in words if word != "-d"]
    to, before = (rest or [source])[0], State()
    if name not in before.snapshots:
        return 1, None
    start = os.statvfs(A)
    def has_begun(process):
        # The undo command precedes the first change.  An adoption takes an inode, but no blocks.
        if not select.select([process.stdout], [], [], 0)[0]:
            return False
        now = os.statvfs(A)
        return now.f_bfree < start.f_bfree - 16 or now.f_ffree != start.f_ffree
    status, output, errors = run(rng.choice((1, 2)), ["snapshot", "restore", *words], victim,
                                 has_begun, stdout=subprocess.PIPE)
    after = State()
    if status == 0:
        same(below(after.live, to), below(files_of(before.snapshots[name]), source), words)
        unfinished.difference_update([e for e in unfinished if below({(e[1], None)}, to)])
        outcomes["restored"] += 1
    elif after.undo_names() != before.undo_names():
        check(victim, "failed halfway", errors)
        is_whole = below(after.live, to) == below(files_of(before.snapshots[name]), source)
        if after.live != before.live and not is_whole:
            unfinished.add((name, to))
            outcomes["left unfinished"] += 1
        outcomes["killed"] += 1
    else:
        same((after.live, after.undo_names(), output), (before.live, before.undo_names(), b""))
        if re.search(rb"needs .*\d.*, but .*\d.* are free", errors):
            outcomes["refused"] += 1
        else:
            expected = rb"not found in snapshot|no such snapshot|is a directory|between two quotas"
            check(victim or re.search(expected, errors), errors)
    before.check_kept(after)
    for taken in after.undo_names() - before.undo_names():
        same(files_of(after.snapshots[taken]), before.live)
    return status, shlex.split(output.decode())[5:] or None

def export(victim):
    """An export that exits 0 has the files, and imports unless space is lacking."""
    before, archive = State(), f"{CLUSTER}/archive"
    name = rng.choice([None, *before.snapshots])
    files = files_of(before.snapshots[name]) if name else before.live
    top = rng.choice(["/t", *(f"/t/{directory}" for directory in DIRECTORIES)])
    with open(archive, "wb") as file:
        words = ["export", *(["-f", name] if name else []), top]
        status = run(2, words, victim, lambda _: os.path.getsize(archive), stdout=file)[0]
    check(status == 0 or victim or not below(files, top) or name not in snapshots(), words)
    if status == 0:
        outcomes["exported"] += 1
        with tarfile.open(archive) as tar:
            members = [m for m in tar if (m.isfile() or m.islnk())
                       and not os.path.basename(m.name).startswith(".dfsd-restore-")]
            found = {(m.name.removeprefix("."), digest(tar.extractfile(m).read())) for m in members}
        check(below(files, top) <= found, words)
        does(1, "import", "-n", data=get(archive))
        done = attempt(1, "import", "/t/imported", data=get(archive))
        if done.returncode == 0:
            outcomes["imported"] += 1
            same(below(scan(A), "/t/imported"), below(files, top))
            shutil.rmtree(f"{A}/t/imported")
        else:
            check(b"no space" in done.stderr or not there(f"{A}/t"), done)
    before.check_kept(State())

def victim():
    return rng.choice([None] * 6 + ["dfsctl", "dfsctl", 1, 2])

def rescue(damaged, live):
    """Restores the damaged path, mostly from the newest snapshot that has it as it was."""
    known = snapshots()
    good = [n for n, s in known.items() if below(files_of(s), damaged) == below(live, damaged)]
    name = good[-1] if good and live and rng.randrange(4) else rng.choice(list(known))
    # The second is a slip: it replaces all of /t.
    words = rng.choice([[name, damaged]] * 6 + [[name, "/t/www", "/t"], [name, damaged, "/t/copy"]])
    status, undo = restore(words, victim())
    if undo and (len(words) == 3 or rng.randrange(3) == 0):
        restore(undo, victim())
    elif undo and status and rng.randrange(3):
        restore(words)

# --- the levels

def start_over():
    for period in (f"{FAST}s", "1d"):
        attempt(1, "snapshot", "every", period, "keep", "0")
    for name in snapshots():
        drop(name)
    shutil.rmtree(f"{A}/t", ignore_errors=True)
    if space()[1] < 4 * SEGMENT:
        leave_free(4 * SEGMENT)
    eventually(lambda: min(space()[1], disk_free()) > 3 * SEGMENT)
    populate()

def daily():
    does(1, "snapshot", "every", "1d", "keep", "30")
    eventually(snapshots)
    return next(iter(snapshots()))

eventually(lambda: space()[0] < 320 * MIB)
for percent in (50, 80, 97):
    start_over()
    daily()
    does(1, "snapshot", "every", f"{FAST}s", "keep", "4", "grace", "1s")
    for number in range(int(os.environ["ROUNDS"])):
        leave_free(space()[0] * (100 - percent) // 100)
        print(f"--- {percent} %, round {number}, {space()[1] >> 10} KiB free")
        administer(f"by-hand-{number}")
        if number % 3 == 0:
            export(victim())
        live = scan(A)
        rescue(make_mistake(live), live)
        # Undo snapshots stay until they are dropped.
        for name in [name for name in snapshots() if name.startswith("before-")][:-4]:
            drop(name)
    verify()

# A copy of a tree that does not fit is refused.  The stated need is tight, and is enough.
start_over()
source, data = daily(), len(DIRECTORIES) * sum(SIZES)
leave_free(data // 2)
same(restore([source, "/t", "/t/copy"]), (1, None))
refusal = attempt(1, "snapshot", "restore", "-n", source, "/t", "/t/copy").stderr
need = int(re.search(rb"needs up to \S+ \((\d+) bytes", refusal)[1])
check(data < need < data * 1.05 + SEGMENT, refusal)
os.rename(f"{A}/t", f"{A}/t.old")
check(b"move the renamed files back" in attempt(1, "snapshot", "restore", source, "/t").stderr)
os.rename(f"{A}/t.old", f"{A}/t")
# The capacity moves while the disks free ballast, so the exact level is reached by filling.
leave_free(need + 2 * SEGMENT)
eventually(lambda: min(space()[1], disk_free()) > need + SEGMENT)
leave_free(need + MIB + max(0, space()[1] - disk_free()))
same(restore([source, "/t", "/t/copy"])[0], 0, "the stated need was not enough")
print(dict(outcomes))
