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

"""completions.py SHELL PREFIX: types Tab in bash, zsh or the ksh of OpenBSD, with the completions
that are installed below PREFIX, and checks the arguments that dfsctl then gets."""

import os
import pty
import re
import select
import sys
import tempfile
from pathlib import Path

ALL_SHELLS = [
    ("heal\t", "health"),
    ("snap\trest\t", "snapshot restore"),
    ("sh pe\t", "sh peers"),
    ("put /a loc\t", "put /a local file"),
]
WITH_CONTEXT = [
    ("-j -s status sho\tpe\t", "-j -s status show peers"),
    ("-js loc\tstat\t", "-js local file status"),
    ("-D l\t", "-D lower"),
    ("snapshot h\t", "snapshot hold"),
    ("help show h\t", "help show hooks"),
    ("put -vo a:b -m600 /a loc\t", "put -vo a:b -m600 /a local file"),
    ("put -m loc\t", "put -m loc"),
    ("mi -f old /a l\t", "mi -f old /a lower"),
    ("remove loc\t", "remove loc"),
    ("lock -w 0 /a mkfif\tloc\t", "lock -w 0 /a mkfifo local file"),
]

shell, prefix = sys.argv[1:]
options, setup, cases = {
    "bash": (["--norc"], f". {prefix}/share/bash-completion/completions/dfsctl", WITH_CONTEXT),
    "zsh": (["-f"], f"fpath=({prefix}/share/zsh/site-functions $fpath); autoload compinit; compinit -uD",
            WITH_CONTEXT),
    "ksh": ([], f". {prefix}/share/examples/dfsd/dfsctl.ksh", []),
}[shell]


def enter(line):
    """Types a line, and returns the output up to the next prompt."""
    os.write(terminal, f"{line}\n".encode())
    text = ""
    while not re.search(r"(?s)<<.*>>.*ready: ", text):
        if not select.select([terminal], [], [], 120)[0]:
            sys.exit(f"{shell}: {line!r}: no prompt after {text!r}")
        text += os.read(terminal, 4096).decode().replace("\0", "")
    return text


with tempfile.TemporaryDirectory() as home:
    os.chdir(home)
    Path("local file").touch()
    Path("lower").mkdir()
    Path("dfsctl").write_text('#!/bin/sh\necho "<<$*>>"\n')
    Path("dfsctl").chmod(0o755)
    pid, terminal = pty.fork()
    if pid == 0:
        os.execvpe(shell, [shell, *options, "-i"],
                   {"HOME": home, "PATH": f"{home}:{os.environ['PATH']}", "TERM": "vt100"})
    enter(f"set -o emacs; {setup}; alias dfsctl='dfsctl -IN'; PS1='ready: '; dfsctl")
    failures = []
    for typed, want in ALL_SHELLS + cases:
        output = enter(f"dfsctl {typed}")
        if not re.search(f"<<-IN {re.escape(want)}/?>>", output):
            failures.append(f"{shell}: {typed!r} does not become {want!r}: {output!r}")
    if cases:
        output = enter("dfsctl export -\t\t")
        if set(re.findall(r"-(\w)\s", output)) != set("fhikS"):
            failures.append(f"{shell}: wrong options of export: {output!r}")
    os.close(terminal)
    os.waitpid(pid, 0)
sys.exit("\n".join(failures) or None)
