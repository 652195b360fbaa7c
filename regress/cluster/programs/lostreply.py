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

"""lostreply.py: fused or raftd is killed just before it replies.  No write error is swallowed, no
handle is leaked, and no change is executed twice."""

# setup: takes_over || skip "needs Linux 6.9"
# setup: strace -o /dev/null true 2>/dev/null || skip "no strace"
# cluster_up 3 -g "lock lease 3600" -o "timeout $((2 * LIMIT))" -o "ahead no"
# time limit: 5 * LIMIT

import contextlib
import ctypes
import itertools
import json
import os
import shutil
import subprocess

import restarts
from files import does
from lockers import Locker, ctl, shown
from nodes import A, B, check, eventually, get, libc, put, same


@contextlib.contextmanager
def injected(name, call, fault):
    """Injects a fault into a process of node 1, except the threads that send invalidations."""
    (pid,) = restarts.pids(1, name)
    if name == "fused":
        tasks = [t for t in os.listdir(f"/proc/{pid}/task")
                 if get(f"/proc/{pid}/task/{t}/comm") not in (b"inodes\n", b"entries\n")]
        targets = [f"-p{task}" for task in tasks]
    else:
        targets = [f"-fp{pid}"]
    words = ["strace", "-o", "/dev/null", f"-etrace={call}", f"-einject={call}:{fault}", *targets]
    with subprocess.Popen(words, stderr=subprocess.PIPE) as tracer:
        try:
            for _ in targets:
                check(b"attached" in tracer.stderr.readline(), "strace")
            yield
        finally:
            tracer.terminate()
            tracer.communicate()

def killed_at_reply(number, caller, *words):
    """Kills fused at this reply of any of its threads.  Returns the answer, and whether it died."""
    old = restarts.pids(1, "fused")
    with injected("fused", "writev", f"error=EIO:signal=KILL:when={number}"):
        answer = caller.do(*words)
    ctl("wait", 1)
    return answer, restarts.pids(1, "fused") != old

class Caller(Locker):
    def do_open(self, path, flags):
        self.open(path, flags)

    def do_run(self, path):
        subprocess.run([path], check=True)

    def do_punch(self):
        same(libc.fallocate(self.fd, 3, ctypes.c_long(0), ctypes.c_long(4)), 0)

def a_write_error_is_reported():
    for words in ["fsync"], ["write", "later", 100]:
        writer = Locker(f"{A}/log", os.O_WRONLY | os.O_CREAT | os.O_DIRECT)
        writer.must("write", "first")
        writer.must("fsync")
        with restarts.raftd_down(1):
            writer.must("write", "lost!")
            ctl("kill", "-f", 1)
        ctl("wait", 1)
        if words != ["fsync"]:
            # This one keeps the error, because the kernel might hide it in a short write.
            writer.must(*words, want="EIO")
        same(killed_at_reply(1, writer, *words), ("EIO", True), words)
        writer.end()

def no_handle_is_leaked():
    def inodes():
        s = os.statvfs(B)
        return s.f_files - s.f_ffree

    os.mkdir(f"{B}/opens")
    before, path = inodes(), f"{A}/opens/true"
    for exists, *words in [(True, "open", path, os.O_RDWR), (True, "run", path),
                           (False, "open", path, os.O_RDWR | os.O_CREAT),
                           (False, "open", path, os.O_RDWR | os.O_CREAT | os.O_EXCL),
                           (False, "open", f"{A}/opens", os.O_RDWR | os.O_TMPFILE)]:
        for number in itertools.count(1):
            if exists:
                shutil.copy(shutil.which("true"), path)
            caller = Caller("/dev/null")
            answer, has_died = killed_at_reply(number, caller, *words)
            may_fail = words[0] == "open" and words[2] & os.O_EXCL
            check(answer == "ok" or (may_fail and answer == "EIO"), answer, words)
            caller.leave()
            with contextlib.suppress(FileNotFoundError):
                os.unlink(path)
            eventually(lambda: json.loads(does(1, "-j", "show", "mounts"))["mounts"][0]["open"] == 0, words)
            eventually(lambda: inodes() == before and not shown(2), words)
            if not has_died:
                check(number > 1, words)
                break

def a_hole_is_punched_once():
    put(f"{A}/hole", b"data")
    caller = Caller(f"{A}/hole")
    caller.must("write", "data")
    caller.must("fsync")
    with injected("raftd", "sendmsg", "error=EAGAIN"):
        caller.ask("punch")
        eventually(lambda: get(f"{B}/hole") == bytes(4))
        put(f"{B}/hole", b"next")
        restarts.kill_raftd(1)
    same(caller.answer(), "ok")
    same(get(f"{B}/hole"), b"next")
    caller.leave()

restarts.make_leader(2)
a_write_error_is_reported()
no_handle_is_leaked()
a_hole_is_punched_once()
