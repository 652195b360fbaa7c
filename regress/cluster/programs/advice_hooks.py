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

# cluster_up 1
"""Follows the advice about hooks.  Each hook must then do its work."""

import os
import shutil
import signal
import subprocess

from advice import advice, fill, healthy, problems, remedy
from files import command, does
from nodes import CLUSTER, A, eventually, get, put
from restarts import edit_conf, logged, pids

CONF, LOG, SEEN = f"{CLUSTER}/n1/conf", f"{CLUSTER}/n1/log", f"{CLUSTER}/seen"
PLAIN = get(CONF)
COPY = f"cat {A}/watched/file >{SEEN}; true"


def hook(run, *options, watched="/watched"):
    lines = "\n".join([f'on change "{watched}"', f"run '{run}'", "user root", "delay 0", *options])
    put(CONF, PLAIN + f"hook test {{\n{lines}\n}}\n".encode(), os.O_TRUNC)
    does(1, "reload")


def works(path="watched/file"):
    """The hook sees two changes; a run that was due anyway may see the first."""
    for _ in range(2):
        contents = os.urandom(8)
        put(f"{A}/{path}", contents)
        eventually(lambda contents=contents: get(SEEN) == contents, path)
    eventually(lambda: all(problem["kind"] != "hook" for problem in problems(1)))
    healthy(1)


def link(name, target):
    os.symlink(target, f"{A}/new")
    os.rename(f"{A}/new", f"{A}/{name}")


def failing_command():
    hook(f"cat {CLUSTER}/needed || exit; {COPY}")
    remedy(1, "hook", "see its output in syslog, and correct it")
    eventually(lambda: logged(1, f"hook test: output: cat: {CLUSTER}/needed"))
    put(f"{CLUSTER}/needed", b"")
    works()


def looping_command():
    hook(f"date >>{A}/watched/stamp; {COPY}")
    remedy(1, "hook", "make the command write elsewhere")
    advice(
        get(LOG),
        "hook {}: each run changes a watched path: slowing down: make the command write elsewhere",
    )
    edit_conf(1, "/watched/stamp", "/stamp")
    does(1, "reload")
    works()


def stopped_hook_process():
    hook(COPY, "timeout 1")
    works()
    (parent,) = pids(1, "parent")
    process = int(subprocess.check_output(["pgrep", "-P", str(parent), "-f", "hook test"]))
    os.kill(process, signal.SIGSTOP)
    try:
        put(f"{A}/watched/file", b"x")
        remedy(
            1,
            "hook",
            "kill the command, or continue the hook process; until then the hook keeps any lock",
        )
        advice(get(LOG), "hook {}: stuck: kill its command, or continue its hook process")
    finally:
        os.kill(process, signal.SIGCONT)
    works()


def missing_lock_file():
    hook(COPY, 'lock "/lock"')
    remedy(1, "hook", "create it in the replicated file system as root, with mode 0600")
    texts = "\n".join(problem["text"] for problem in problems(1))
    path = texts.partition("its lock file is missing: ")[2].splitlines()[0]
    advice(get(LOG), "hook {}: lock {}: no such file: create it as root, with mode 0600")
    put(A + path, b"", mode=0o600)
    works()


def foreign_lock():
    put(f"{A}/shared", b"", mode=0o666)
    words = command(1, "lock", "/shared", "sh", "-c", "echo; exec cat")
    with subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
        holder.stdout.readline()
        hook(COPY, 'lock "/shared"')
        remedy(
            1,
            "hook",
            "end that process and any that share its lock; give the file to root, with mode 0600",
        )
        _, path, process, _ = advice(
            "\n".join(problem["text"] for problem in problems(1)),
            "hook {}: its lock {} is held by {} on node {}, which is not a hook",
        )
        os.kill(int(process.removeprefix("process ")), signal.SIGTERM)
        holder.wait()
    os.chown(A + path, 0, 0)
    os.chmod(A + path, 0o600)
    works()


def bad_links():
    """An absolute target is a local path, also if the file system has such a directory."""
    link("current", "current")
    hook(f"cat {A}/current/file >{SEEN}; true", watched="/current")
    remedy(1, "hook", "correct the link")
    link("current", "watched")
    works()
    for target in "watched", f"{A}/watched":
        link("current", "/watched")
        remedy(
            1,
            "hook",
            "to watch its target, keep that inside, or name it through a mount point of that node",
        )
        link("current", target)
        works()


def costly_links():
    """Resolving each of these links has the maximum cost."""
    hook(COPY)
    os.mkdir(f"{A}/costly")
    for number in range(30):
        os.symlink("./" * 400 + "0", f"{A}/costly/{number}")
    os.rename(f"{A}/costly", f"{A}/watched/costly")
    remedy(1, "hook", "remove links, or watch smaller directories")
    hook(COPY, watched="/watched/file")
    works()
    hook(COPY)
    remedy(1, "hook", "remove links, or watch smaller directories")
    shutil.rmtree(f"{A}/watched/costly")
    works()


fill(1)
os.mkdir(f"{A}/watched")
failing_command()
looping_command()
stopped_hook_process()
missing_lock_file()
foreign_lock()
bad_links()
costly_links()
