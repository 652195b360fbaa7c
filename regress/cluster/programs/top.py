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

"""top.py: dfsctl top names the node, user, process and path behind a load, shows paths only to
root, and names the nodes that cannot report.  The metrics count the bytes of a mount."""

# cluster_up 3
# setup: refused 1 "not a number from 1 to 30" top -w 0
# setup: refused 1 "not a number from 1 to 100" top -n 101
# setup: refused 1 "not ops, read, write or time" top -o size
# time limit: 4 * LIMIT

import fcntl
import json
import os
import pty
import re
import select
import shutil
import signal
import subprocess
import termios
from concurrent.futures import ThreadPoolExecutor

from files import command, does
from lockers import BIN, ctl, pids_of
from nodes import CLUSTER, LIMIT, A, B, check, eventually, get, nobody, put, same

DATA = b"x" * 20000
NOBODY = 65534
os.chmod(f"{CLUSTER}/n1", 0o755)
DFSCTL = shutil.copy(f"{BIN}/dfsctl", CLUSTER)


def watch(work, users=(0,)):
    """Repeats work() while each of the users runs top on node 1.  Returns their reports."""
    words = [DFSCTL, *command(1, "-j", "top", "-w", "1", "-n", "100")[1:]]
    tops = [subprocess.Popen(words, user=user, group=0, stdout=subprocess.PIPE) for user in users]
    while not select.select([tops[0].stdout], [], [], 0.1)[0]:
        work()
    reports = [json.loads(top.communicate()[0]) for top in tops]
    same([top.returncode for top in tops], [0] * len(users))
    return reports


def has(report, table, figure, **keys):
    """Whether a row with these keys has a figure above zero."""
    return any(keys.items() <= row.items() and row[figure] for row in report[table])


def shows(work, table, figure, **keys):
    eventually(lambda: has(watch(work)[0], table, figure, **keys), table, figure, keys)


def states():
    return [node["state"] for node in watch(lambda: None)[0]["nodes"]]


def counted(node, what):
    text = does(node, "show", "metrics").decode()
    return int(re.search(rf"dfsd_mount_{what}_bytes_total{{.*}} (\d+)", text)[1])


# The metrics count while nobody watches.
os.mkdir(f"{B}/d")
os.chmod(f"{B}/d", 0o777)
put(f"{B}/d/f", DATA)
same(get(f"{A}/d/f"), DATA)
eventually(lambda: counted(2, "written") == len(DATA) and counted(1, "read") >= len(DATA))
same(counted(1, "written"), 0)

# A thread on another node counts for its process.  Only root sees the name, which stays text.
HOSTILE = B.encode() + b'/d/\x1b[2J\n"\xff'


def write_in_thread():
    with ThreadPoolExecutor() as pool:
        pool.submit(put, HOSTILE, DATA).result()


def all_see_the_writer():
    reports = watch(write_in_thread, (0, 0, NOBODY))
    same(reports[2]["paths"], [])
    check(all(row["command"] is None for row in reports[2]["processes"]), reports[2])
    for report in reports:
        for figure in ("operations", "written_bytes"):
            same(sum(row[figure] for row in report["users"]), report["total"][figure], report)
    return has(reports[0], "paths", "written_bytes", node=2, path=r'/d/\x1b[2J\x0a"\xff') and all(
        has(report, "processes", "written_bytes", node=2, uid=0, pid=os.getpid())
        for report in reports
    )


eventually(all_see_the_writer)


def write_and_read():
    put(f"{B}/d/renamed", DATA)
    get(f"{A}/d/renamed")


# A renamed file gets its new path.  fused serves these reads from the backing file.
os.rename(HOSTILE, f"{B}/d/renamed")
shows(write_and_read, "paths", "written_bytes", node=2, path="/d/renamed")
shows(write_and_read, "paths", "read_bytes", node=1, path="/d/renamed")

# Processes that have exited by the end of the query, and dfsctl itself.
shows(lambda: nobody(lambda: put(f"{A}/d/own", DATA)), "processes", "pid", node=1, uid=NOBODY)
shows(lambda: does(3, "put", "/d/put", data=DATA), "processes", "written_bytes", command="dfsctl")
shows(lambda: does(3, "export", "/d"), "processes", "read_bytes", node=3, command="dfsctl")

# A pipe gets one report, and a terminal one after another.
text = does(1, "top", "-w", "1")
check(text.count(b"State") == 1 and b"\x1b" not in text, text)
check(b"\n1=" in text, text)
same(json.loads(does(1, "top", "-jw1"))["seconds"], 1)
master, slave = pty.openpty()
with subprocess.Popen(command(1, "top", "-w", "1"), stdout=slave) as watcher:
    os.close(slave)
    text = b""
    while text.count(b"\x1b[H\x1b[JNode") < 2:
        text += os.read(master, 4096)
    watcher.kill()
check(b"Ctrl-C" in text, text)


# The controlling terminal takes q, and has its modes back however top ends.
def take_terminal():
    fcntl.ioctl(0, termios.TIOCSCTTY, 0)
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    signal.signal(signal.SIGHUP, signal.SIG_IGN)


for keys, status in (b"xq", 0), (b"\x03", -signal.SIGINT), (b"", -signal.SIGTERM):
    master, slave = pty.openpty()
    modes = termios.tcgetattr(master)
    watcher = subprocess.Popen(command(1, "top", "-w", "1"), stdin=slave, stdout=slave,
                               start_new_session=True, preexec_fn=take_terminal)  # noqa: PLW1509
    text = b""
    while b"q or Ctrl-C" not in text:
        text += os.read(master, 4096)
    eventually(lambda master=master: not termios.tcgetattr(master)[3] & termios.ICANON)
    watcher.send_signal(signal.SIGHUP)
    if keys:
        os.write(master, keys)
    else:
        watcher.terminate()
    same((watcher.wait(LIMIT), termios.tcgetattr(master)), (status, modes))

# A mount that hangs and a node that is down are named.
fused = int(re.search(rb"fused\D*(\d+)", pids_of(2))[1])
ctl("stop", 3)
os.kill(fused, signal.SIGSTOP)
try:
    eventually(lambda: states() == ["ok", "partial", "down"])
finally:
    os.kill(fused, signal.SIGCONT)
eventually(lambda: states() == ["ok", "ok", "down"])
