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

# setup: [ "$(uname -s)" = Linux ] || skip "needs Linux"
# cluster_up 3 -g "lock lease 5" -o "ahead no"
"""A lost lock fences the processes that can have inherited its descriptor, and no others.
Node 1 has the holders, and the leader, node 2, has the rivals."""

import fcntl
import mmap
import os
import shlex
import subprocess
import sys

import restarts
from advice import problems
from files import attempt
from lockers import Locker, ctl, end_all
from nodes import CLUSTER, A, B, check, eventually, get, put, same, there

USER, OTHER = 65534, 65533
# It changes its file for each line of input, and prints the result.
WORKER = f"{CLUSTER}/worker.sh"
put(WORKER, b"""echo ready
while read -r text; do
	sh -c 'echo "$1" >"$0.new" && mv "$0.new" "$0"' "$1" "$text" 2>/dev/null && echo ok || echo refused
done
""")
WORK = f'sh {WORKER} "$0"'
DAEMON = """import fcntl, os, struct, sys
os.setuid(OPENER)
fd = os.open(f"{sys.argv[1]}.lock", os.O_RDWR)
os.set_inheritable(fd, True)
LOCK
if os.fork():
    os._exit(0)
os.setsid()
os.setuid(HEIR)
os.execv("/bin/sh", ["sh", sys.argv[2], sys.argv[1]])"""

# Its parent has mapped the file, and is older than the descriptor by a clock tick.
MAPPER = """import fcntl, mmap, os, sys
os.setuid(int(sys.argv[2]))
data = os.open(sys.argv[1], os.O_RDWR | os.O_CREAT)
os.write(data, b"empty")
mapping = mmap.mmap(data, 0)
tick = os.times().elapsed
while os.times().elapsed < tick + 0.02:
    pass
fcntl.flock(os.open(f"{sys.argv[1]}.lock", os.O_RDWR), fcntl.LOCK_EX)
if os.fork():
    os._exit(0)
print("ready", flush=True)
for line in sys.stdin.buffer:
    mapping[:] = line.strip()
    try:
        mapping.flush()
        print("ok", flush=True)
    except OSError:
        print("refused", flush=True)"""


def daemon(lock, opener):
    program = DAEMON.replace("LOCK", lock).replace("OPENER", str(opener)).replace("HEIR", str(USER))
    return f'exec {sys.executable} -IS -c {shlex.quote(program)} "$0" {WORKER}'


FLOCK = "fcntl.flock(fd, fcntl.LOCK_EX)"
OFD = 'fcntl.fcntl(fd, 37, struct.pack("hhqqi4x", fcntl.F_WRLCK, 0, 0, 0, 0))'
# The process that has opened the lock file still runs.
TRACEABLE = {
    "command": f'exec flock "$0.lock" {WORK}',
    "closed": f'exec flock -o "$0.lock" {WORK}',
    "descriptor": f'exec 9>>"$0.lock"; flock 9; exec {WORK}',
    "reader": f'exec 9<"$0.lock"; flock -s 9; {WORK}; :',
    "subshell": f'(flock 9; {WORK}; :) 9>>"$0.lock"; :',
}
# It has exited.  Each script has the user who starts it.
ORPHANED = {
    # It comes first, so that the fences of the others do not cover its parent.
    "mapper": (f'exec {sys.executable} -IS -c {shlex.quote(MAPPER)} "$0" {USER}', 0),
    "daemon": (daemon(FLOCK, USER), 0),
    "ofd": (daemon(OFD, USER), 0),
    "background": (f'exec 9>>"$0.lock" 8<&0; flock 9; {WORK} <&8 &', USER),
}


class Job:
    """A shell script that takes a lock on node 1, and then has the worker change a file."""

    def __init__(self, mount, name, script, uid):
        self.name = name
        put(f"{A}/{name}.lock", b"")
        os.chmod(f"{A}/{name}.lock", 0o666)
        self.process = subprocess.Popen(["sh", "-c", script, f"{mount}/{name}"], user=uid, cwd="/",
                                        stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0)
        same(self.process.stdout.readline(), b"ready\n", name)
        self.must("first", "ok")

    def must(self, text, result):
        self.process.stdin.write(f"{text}\n".encode())
        same(self.process.stdout.readline().decode(), f"{result}\n", self.name, text)

    def lose_lock(self):
        with open(f"{B}/{self.name}.lock", "r+") as file:
            (fcntl.lockf if self.name == "ofd" else fcntl.flock)(file, fcntl.LOCK_EX)
            put(f"{B}/{self.name}", b"rival", os.O_TRUNC)

    def is_fenced(self):
        self.must("stale", "refused")
        same(get(f"{B}/{self.name}"), b"rival", self.name)

    def end(self):
        self.process.communicate()


class Bystander(Locker):
    """A process of this user that has nothing to do with any lock."""

    def __init__(self, mount, name, uid):
        self.uid = uid
        put(f"{B}/{name}", b"old")
        os.chmod(f"{B}/{name}", 0o666)
        super().__init__(f"{mount}/{name}")

    def open(self, path, flags):
        # The test's ends of the pipes to the jobs.
        for job in jobs:
            job.process.stdin.close()
        os.setuid(self.uid)
        self.path = path

    def do_change(self):
        """By a system call, and through a new mapping."""
        put(self.path, b"new")
        with open(self.path, "r+b") as file, mmap.mmap(file.fileno(), 0) as mapping:
            mapping[:1] = b"N"
            mapping.flush()


def mount(name):
    point = f"{CLUSTER}/{name}"
    os.mkdir(point)
    with open(f"{CLUSTER}/n1/conf", "a") as conf:
        conf.write(f'mount "{point}"\n')
    same(attempt(1, "reload").returncode, 0)
    eventually(lambda: os.path.ismount(point) and there(f"{point}/."))
    return point


def fences(point):
    texts = (problem["text"] for problem in problems(3) if problem["kind"] == "fenced")
    return [text for text in texts if text.startswith(f"mount {point}:")]


restarts.make_leader(2)
os.chmod(A, 0o777)
OF_USER, OF_ROOT = mount("of_user"), mount("of_root")
jobs = []
elders = [Bystander(point, f"elder{n}", uid) for n, (point, uid) in enumerate([(OF_USER, USER), (OF_ROOT, 0)])]
# The start of a process is known only to a clock tick.
tick = os.times().elapsed
eventually(lambda: os.times().elapsed > tick + 0.02)
traceable = [Job(A, name, script, 0) for name, script in TRACEABLE.items()]
jobs += traceable
jobs += [Job(OF_USER, name, *start) for name, start in ORPHANED.items()]
jobs += [Job(OF_ROOT, "dropped", daemon(FLOCK, 0), 0)]
for job in jobs[len(traceable):]:
    job.process.wait()

# The origins of the descriptors and the fences must both outlast fused.
restarts.restart(1)
ctl("cut", 1)
for job in jobs:
    job.lose_lock()
ctl("heal")
ctl("wait", 1)
for job in jobs:
    eventually(lambda job=job: attempt(1, "lock", "-w", "0", f"/{job.name}.lock", "true").returncode == 0)
restarts.restart(1)

for job in jobs:
    job.is_fenced()
for process in *elders, Bystander(A, "unrelated", 0), Bystander(OF_USER, "other", OTHER):
    process.must("change")
for process in Bystander(OF_USER, "suspect", USER), Bystander(OF_ROOT, "anybody", OTHER):
    process.must("change", want="EIO")

same(len(fences(A)), len(TRACEABLE), fences(A))
check(all(" is fenced: " in text for text in fences(A)), fences(A))
same([f"newer processes of user {USER} are fenced" in text for text in fences(OF_USER)], [True] * len(ORPHANED))
same(["newer processes of all users are fenced" in text for text in fences(OF_ROOT)], [True])

# A command stays fenced if flock(1) is killed.
traceable[0].process.kill()
traceable[0].process.wait()
traceable[0].is_fenced()

end_all()
for job in jobs:
    job.end()
for point in A, OF_USER, OF_ROOT:
    eventually(lambda point=point: not fences(point))
jobs = []
for process in Bystander(OF_USER, "suspect", USER), Bystander(OF_ROOT, "anybody", OTHER):
    process.must("change")
end_all()
