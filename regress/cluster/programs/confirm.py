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

"""confirm.py: a command that destroys something asks only with -I, is otherwise silent on
stderr, and is logged with its user and result."""

# setup: export SUDO_USER=anna LOGNAME=root
# cluster_up 3 -j test
# time limit: 300

import json
import os
import pty
import re
import select
import shlex
import shutil
import subprocess

from files import attempt, command, does, local, refuses
from lockers import BIN, ctl
from nodes import CLUSTER, LIMIT, A, check, eventually, get, put, same, there

QUESTION = r"Continue\? \[y/N\] "
USER = 'uid 0 (root), claimed login "anna"'


class Shell:
    """An interactive shell on a terminal of its own."""

    def __init__(self):
        pid, self.terminal = pty.fork()
        if pid == 0:
            os.execvpe("sh", ["sh", "-i"], {**os.environ, "ENV": "", "PS1": "$ "})

    def read_until(self, pattern):
        text = ""
        while not (found := re.search(pattern, text)):
            check(select.select([self.terminal], [], [], LIMIT)[0], "no output", pattern, text)
            text += os.read(self.terminal, 4096).decode()
        return text, found

    def run(self, line, answer=None):
        """Types a line, which must ask if and only if there is an answer.  Returns the exit status,
        and the output up to the question or the end."""
        os.write(self.terminal, f'{line}; echo "status $?."\n'.encode())
        pattern = rf"status (\d+)\.|{QUESTION}"
        text, found = self.read_until(pattern)
        same(found[1] is None, answer is not None, "asked", text)
        if answer is not None:
            os.write(self.terminal, answer.encode())
            rest, found = self.read_until(pattern)
            check(found[1], "asked twice", rest)
        return int(found[1]), text


def line(node, words, options="-I"):
    return f"{shlex.join(command(node))} {options} {words}"


def declined(node, words, notice, answer="n\n"):
    status, text = shell.run(line(node, words), answer)
    check(status == 1 and re.search(notice, text), words, status, text)


def succeeds(typed, answer=None):
    status, text = shell.run(typed, answer)
    same(status, 0, text)
    return text


def snapshots(*target):
    words = [f"{BIN}/dfsctl", *target] if target else command(1)
    return json.loads(subprocess.check_output([*words, "-j", "show", "snapshots"]))["snapshots"]


def names():
    return [s["name"] for s in snapshots() if s["state"] != "dropping"]


def peers():
    return [(p["id"], p["addr"], p["role"] == "learner")
            for p in json.loads(does(1, "-j", "show", "peers"))["peers"]]


def log(node):
    return get(f"{CLUSTER}/n{node}/log").decode()


def logged(node, text, user=USER):
    check(f"audit: {user}: {text}" in log(node), text, log(node)[-500:])


shell = Shell()
for n in (1, 2, 3):
    does(n, "log", "brief")
logged(1, "init test: ok")
logged(2, "join as voter: ok")

print("who is asked")
put(f"{A}/file", bytes(1000))
does(1, "quota", "-b", "1G", "/")
for answer in ("n\n", "\n", "yes, but\n", "\x04", "y\x04\x04"):
    declined(1, "quota -d /", "quota of / .* of 1.0G", answer)
declined(1, f"quota -d / <{local('yes', b'y')} >/dev/null 2>&1", "quota of / ")
done = subprocess.run(command(1, "-I", "quota", "-d", "/"), input=b"y\n", capture_output=True,
                      start_new_session=True, check=False)
check(done.returncode == 1 and b"-I: no terminal" in done.stderr, done)
check("quota -d" not in log(1))
for words, answer in (("-I quota -d /", "y\n"), ("quota -dI /", "YES\n"), ("quota -d / -I", "y\n"),
                      ("-yI quota -d /", None), ("-I quota -d / -y", None), ("quota -d /", None)):
    does(1, "quota", "-b", "1G", "/")
    same("is to be deleted" in succeeds(line(1, words, options=""), answer), answer is not None)
same(log(1).count("quota -d /: ok"), 6)
check(re.search(r"(?m)^\*", succeeds(line(1, "show peers"))))
for name in "ag":
    does(1, "snapshot", "take", name)
succeeds(line(1, "snapshot drop a"))
same(names(), ["g"])
logged(1, "snapshot drop a: ok")
same(shell.run(line(1, "snapshot drop a"))[0], 1)
logged(1, "snapshot drop a: failed: no such snapshot")
check("<-y><-h>" in succeeds(line(1, "lock -y /file printf '<%s>' -y -h")))

print("files and quotas")
put(f"{A}/new", b"replaced")
succeeds(line(1, "put /new /etc/passwd"))
script = local("txn", b"put /new from /dev/null\ncommit\n")
succeeds(line(1, f"txn <{script}"))
succeeds(line(1, "rm /new"))
logged(1, "rm /new: ok")
does(1, "txn", data=b"mkdir /q\nmkdir /q/below\ncommit\n")
logged(1, "txn: ok (mkdir /q, mkdir /q/below)")
succeeds(line(1, "quota -b 1M /q"))
logged(1, "quota -b 1048576 /q: ok")
declined(1, f"quota -d {A}/q", "quota of /q .* of 1.0M")
same(shell.run(line(1, "quota -d /q/below"))[0], 1)
succeeds(line(1, "quota -yd /q"))

print("mirrors")
put(f"{A}/q/below/mirrored", bytes(2048))
mirror = f"mirror /q {CLUSTER}/mirror"
succeeds(line(1, mirror))
os.unlink(f"{A}/q/below/mirrored")
os.rmdir(f"{A}/q/below")
succeeds(line(1, mirror))
check(not there(f"{CLUSTER}/mirror/below"))

print("schedules")
succeeds(line(1, "snapshot every 1s keep 200"))
def has_scheduled():
    put(f"{A}/file", b"changed")
    return len(names()) > 4
eventually(has_scheduled)
succeeds(line(1, "snapshot every 1s keep 0"))
scheduled = names()[1:]
declined(1, "snapshot every 1s keep 2", f"{len(scheduled) - 2} snapshots, from {scheduled[0]} to ")
same(names()[1:], scheduled)
does(1, "snapshot", "hold", scheduled[0])
notice = succeeds(line(1, "snapshot every 1s keep 1"), "y\n")
check(scheduled[1] in notice and scheduled[0] not in notice, notice)
eventually(lambda: scheduled[1] not in names())
declined(1, f"snapshot release {scheduled[0]}", f"snapshot {scheduled[0]} of .* dropped")
does(1, "snapshot", "every", "1s", "keep", "0")
succeeds(line(1, f"snapshot release {scheduled[0]}"))
logged(1, f"snapshot release {scheduled[0]}: ok")

print("members")
before = peers()
declined(3, "le", r"node 3 \(\S+\) is to leave the cluster permanently.* 2 voters would remain")
declined(1, "d 3", r"node 3 \(.*\) is to lose its vote; 2 voters would remain")
declined(1, "address 3 127.0.0.1 1", "address of node 3 .* 127.0.0.1:1")
with open(f"{A}/file"):
    declined(1, "stop", r"to stop, detaching 1 mount with \d+ open file")
for words in (["token", "2"], ["remove", "2"], ["init", "other"]):
    done = attempt(1, *words)
    advice = done.stderr.decode().splitlines()[-1]
    check(done.returncode == 1 and not re.search("leave|empty", advice), done)
for words in ("token 2", "remove 2", "remove 1"):
    status, text = shell.run(line(1, words))
    check(status == 1 and "only a node that is down" in text, words, text)
ctl("stop", 3)
eventually(lambda: all(b" down" in does(n, "show", "peers") for n in (1, 2)))
declined(2, "stop", "which ends the quorum")
for words in ("token 3", "remove 3", "replace 3"):
    declined(1, words, r"node 3 \(.* permanently")
same(peers(), before)

print("the log")
token = does(1, "token").decode().strip()
does(1, "revoke", f" {token}\r")
refuses(1, "already", 1, "init", token)
logged(1, "revoke: ok")
check(token not in log(1) + log(2))
for _ in range(25):
    refuses(1, "not found", 1, "rm", "/none")
same(log(1).count("rm /none: failed: /none: not found"), 25)
subprocess.run(command(1, "rm", "/a\nb" + "z" * 20000), capture_output=True, check=False,
               env={**os.environ, "SUDO_USER": 'x"\n' + "y" * 20000})
last = [text for text in log(1).splitlines() if "audit: " in text][-1]
check(r'login "x\"\ny' in last and r"rm '/a\nb" in last and len(last) < 2300, last)
does(1, "export", "-f", "g")
logged(1, "export -f g: ok")
does(1, "snapshot", "restore", "-n", "g", "/file")
check("snapshot restore" not in log(1))
declined(1, "snapshot restore g /file", "replaces 1 file")
check(get(f"{A}/file").startswith(b"changed"))
does(1, "sn", "res", "g", "/file")
logged(1, "snapshot restore g /file: ok")
child = subprocess.Popen(command(1, "put", "/killed"), stdin=subprocess.PIPE)
eventually(lambda: "put /killed: started" in log(1))
child.kill()
child.communicate()
eventually(lambda: "put /killed: interrupted" in log(1))
check(not there(f"{A}/killed"))
program, socket = shutil.copy(f"{BIN}/dfsctl", CLUSTER), f"{CLUSTER}/n1/dfsd.sock"
for words in (["snapshot", "drop", "g"], ["rm", "/file"]):
    done = subprocess.run([program, "-s", socket, *words], user=4711, group=os.stat(socket).st_gid,
                          capture_output=True, check=False)
    check(done.returncode == 1 and done.stderr.count(b"\n") == 1, done)
    logged(1, f"{' '.join(words[:-1])}: refused: need root privileges", "uid 4711")
does(1, "restart")
logged(1, "restart: ok")

print("without a quorum")
expected = [(s["name"], s["index"]) for s in snapshots() if s["state"] != "dropping"]
does(2, "stop")
logged(2, "stop: started")
ctl("stop", 2)
declined(1, "snapshot release g", "snapshot g may be dropped")
ctl("stop", 1)
offline = snapshots("-D", f"{CLUSTER}/n1/db")
same([(s["name"], s["index"]) for s in offline if s["state"] != "dropping"], expected)
check(re.search(rb"(?m)^g ", subprocess.check_output(
    [f"{BIN}/dfsctl", "-D", f"{CLUSTER}/n1/db", "show", "snapshots"])))
