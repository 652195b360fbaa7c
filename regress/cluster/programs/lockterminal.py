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

"""lockterminal.py: dfsctl lock as a job of an interactive shell, and in a script at a terminal."""

import os
import pty
import select
import shlex
import shutil
import signal
import time

from files import command, refuses
from lockers import shown
from nodes import CLUSTER, LIMIT, A, check, eventually, get, put, there

EX_TEMPFAIL = 75
LOCK = shlex.join(command(1, "lock", "/terminal"))
# The marks in the output differ from the echo of what is typed.
READER = """sh -c 'echo "<$((1))>"; read a; echo "<$a>"; read a; echo "<$a>"; exit 7'"""


def types(text, answer):
    """Types the text, and waits until the terminal shows the answer."""
    os.write(terminal, text.encode())
    end, output = time.monotonic() + LIMIT, b""
    while answer.encode() not in output:
        check(select.select([terminal], [], [], max(0, end - time.monotonic()))[0], text, output)
        output += os.read(terminal, 1)


def exits(status):
    types("", "prompt>")
    types('echo "<$?>"\n', f"<{status}>")
    types("", "prompt>")


def is_gone(pid):
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return True
    return False


put(f"{A}/terminal", b"")
shell, terminal = pty.fork()
if shell == 0:
    for number in signal.SIGINT, signal.SIGTSTP, signal.SIGTTIN, signal.SIGTTOU:
        signal.signal(number, signal.SIG_DFL)
    os.execve("/bin/sh", ["sh", "-i"], {"PATH": os.environ["PATH"], "PS1": "prompt>"})
try:
    types("", "prompt>")
    # As the whole job, in a pipeline and in a script, the command reads, stops and continues.
    put(f"{CLUSTER}/script", f"{LOCK} {READER}; exit $?".encode())
    for line, status in (f"{LOCK} {READER}", 7), (f"{LOCK} {READER} | cat", 0), \
            (f"sh {CLUSTER}/script", 7):
        types(f"{line}\n", "<1>")
        types("one\n", "<one>")
        types("\x1a", "prompt>")
        refuses(EX_TEMPFAIL, "/terminal", 3, "lock", "-w", "0", "/terminal", "true")
        types("fg\ntwo\n", "<two>")
        exits(status)

    # A job that starts in the background gets the terminal with fg.
    types(f"{LOCK} {READER} &\n", "<1>")
    types("fg\none\n", "<one>")
    types("\x03", "^C")
    exits(128 + signal.SIGINT)

    # The same if fg comes while dfsctl is about to stop with its command.
    if shutil.which("strace"):
        trace = f"{CLUSTER}/trace"
        delay = "-e trace=kill -e inject=kill:delay_enter=1s:when=2"
        types(f"strace -DD -o {trace} {delay} {LOCK} {READER} &\n", "<1>")
        eventually(lambda: b", SIGTTIN" in get(trace))
        types("fg\none\n", "<one>")
        types("two\n", "<two>")
        exits(7)

    # A signal to a job ends the command's children before the lock is released.
    child = f"{CLUSTER}/child"
    script = f"sleep 600 & echo $! >{child}.new; mv {child}.new {child}; wait"
    types(f"{LOCK} sh -c '{script}'\n", "\n")
    eventually(lambda: there(child))
    (holder,) = (lock["pid"] for lock in shown(1) if lock["inode"] == os.stat(f"{A}/terminal").st_ino)
    os.kill(holder, signal.SIGTERM)
    exits(128 + signal.SIGTERM)
    check(is_gone(int(get(child))))
finally:
    os.close(terminal)
    os.kill(shell, signal.SIGKILL)
    os.waitpid(shell, 0)
