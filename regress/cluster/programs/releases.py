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

"""releases.py: a script that was written for the last release works with this one.

Runs the list releases.commands with the programs of each release, piped and on a terminal.  The
differences must be exactly those in releases.allowed.  Each of the two files describes its format.
"""

# cluster_up 4 -f 3 -g "lock lease 5"

import contextlib
import difflib
import io
import json
import os
import pty
import re
import select
import shutil
import signal
import subprocess
import tarfile
import termios
from pathlib import Path
from typing import NamedTuple

from lockers import BIN, TOP, ctl
from nodes import CLUSTER, LIMIT, check, eventually, retry, same, skip

OLD = os.path.abspath(os.environ.get("OLD") or f"{TOP}/target/before")
NEW = os.path.abspath(BIN)
WORK = f"{CLUSTER}/work"
QUESTION = b"[y/N] "
# For each mark of a command, the parts of its output that vary between runs, and their stand-ins.
MASKS = {
    "dates": [(r"\d{4}-?\d\d-?\d\dT[\d:]+Z(\.\d+)? *|\b\d{10}\b", "DATE "), (" +(Time|DATE)", r" \1")],
    "versions": [(r" *\b\d+\.\d+\b", " VERSION")],
    "tables": [(r"(?s)\A.* Alarm\n( [^\n]*\n)*", "")],
    "token": [(r"[\w+/=.-]{60,}", "TOKEN")],
    "id": [(r"\b[0-9a-f]{8,}\b", "ID")],
    "numbers": [(r" *\b\d+(\.\d+)?[BKMGT]?\b", " N")],
    "metrics": [(r"(?m)^[^#].*\n", "")],
}
# In metrics, top and status: some part has not answered in time.
PARTIAL = re.compile(rb"(?m)^dfsd_(scrape_complete|mount_responding)\S* 0$| partial$| - +- +1  -$")
MARKS = {*MASKS, "archive", "keys", "retry"}


class Result(NamedTuple):
    status: int
    stdout: str
    keys: set[str]
    stderr: bytes
    has_asked: bool


def lines_of(name: str) -> list[str]:
    lines = Path(TOP, "regress/cluster", name).read_text().splitlines()
    return [line for line in lines if line and not line.startswith("#")]


def run_piped(command: str) -> tuple[int, bytes, bytes]:
    done = subprocess.run(f"exec {command}", shell=True, input=b"", capture_output=True,
                          start_new_session=True, timeout=2 * LIMIT, check=False)
    return done.returncode, done.stdout, done.stderr


def run_on_terminal(command: str) -> tuple[int, bytes, bytes]:
    """As under ssh -t, the command leads the session of a terminal.  Answers questions with yes."""
    errors, errors_writer = os.pipe()
    pid, terminal = pty.fork()
    if pid == 0:
        modes = termios.tcgetattr(0)
        modes[1] &= ~termios.OPOST
        modes[3] &= ~termios.ECHO
        termios.tcsetattr(0, termios.TCSANOW, modes)
        os.dup2(errors_writer, 2)
        os.execvp("sh", ["sh", "-c", f"exec {command}"])
    os.close(errors_writer)
    output, unfinished = {terminal: b"", errors: b""}, [terminal, errors]
    while unfinished:
        ready = select.select(unfinished, [], [], 2 * LIMIT)[0]
        check(ready, "does not end on a terminal", command, output)
        for fd in ready:
            data = b""
            # Linux reports the end of a terminal with EIO.
            with contextlib.suppress(OSError):
                data = os.read(fd, 65536)
            output[fd] += data
            if not data:
                unfinished.remove(fd)
            elif output[fd].endswith(QUESTION):
                os.write(terminal, b"y\n")
            elif b"\x1b[" in data:
                # A display that refreshes the screen runs until it is killed.
                os.kill(pid, signal.SIGKILL)
    status = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
    os.close(terminal)
    os.close(errors)
    # The kill cuts the screen off at any point.
    screen = b"refreshed" if status == -signal.SIGKILL else output[terminal]
    return status, screen, output[errors]


MODES = {"piped": run_piped, "terminal": run_on_terminal}


def key_paths(value: object, path: str = "") -> set[str]:
    if isinstance(value, dict):
        return {path}.union(*(key_paths(inner, f"{path}.{key}") for key, inner in value.items()))
    if isinstance(value, list):
        return {path}.union(*(key_paths(inner, f"{path}[]") for inner in value))
    return {path}


def normalized(stdout: bytes, marks: list[str]) -> str:
    if "keys" in marks:
        return ""
    if "archive" in marks and stdout:
        with tarfile.open(fileobj=io.BytesIO(stdout)) as tar:
            # The markers in .dfsd contain checksums and the names of temporary snapshots.
            sizes = [(m, 0 if m.name.startswith(".dfsd/") else m.size) for m in tar]
        return "".join(f"{m.name} {m.type} {m.mode:o} {m.uid} {size}\n" for m, size in sizes)
    text = stdout.decode(errors="backslashreplace")
    for mark in marks:
        for pattern, stand_in in MASKS.get(mark, []):
            text = re.sub(pattern, stand_in, text)
    return text


def expand(command: str) -> str:
    return re.sub(r"@(\d)", rf"dfsctl -s {CLUSTER}/n\1/dfsd.sock", command)


def observe(command: str, marks: list[str], mode: str) -> Result:
    runs = []
    def succeeds() -> bool:
        runs.append(MODES[mode](expand(command)))
        status, stdout, stderr = runs[-1]
        # An older release may lack the command or option, which no retry changes.
        if "retry" not in marks or re.search(rb"usage: | argument: |unknown option", stderr):
            return True
        return status in (0, -signal.SIGKILL) and not PARTIAL.search(stdout)
    retry(succeeds, command)
    status, stdout, stderr = runs[-1]
    has_asked = QUESTION in stdout + stderr
    # A question and its notice are written to the terminal, but not through stdout.
    stdout = re.sub(rb"(?m)^(dfsctl: .*\n)*.*" + re.escape(QUESTION), b"", stdout)
    keys = key_paths(json.loads(stdout)) if stdout.startswith(b"{") else set()
    return Result(status, normalized(stdout, marks), keys, stderr, has_asked)


def shell(command: str) -> bool:
    function = f'ctl() {{ sh "{TOP}/regress/cluster/ctl" -d {CLUSTER} "$@"; }}; '
    return subprocess.call(function + expand(command), shell=True, start_new_session=True,
                           stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL) == 0


def start_over(programs: str) -> None:
    """Every run has the same paths and addresses, and begins with stopped, empty nodes."""
    os.chdir(CLUSTER)
    ctl("stop", 1, 2, 3, 4)
    for directory in [*Path().glob("n*/db"), *Path().glob("work")]:
        shutil.rmtree(directory)
    Path("n4/conf").unlink(missing_ok=True)
    os.mkdir(WORK)
    os.chdir(WORK)
    os.environ.update(BIN=programs, PATH=f"{programs}:{os.environ['PATH']}")


def run_list(programs: str, mode: str) -> dict[str, Result]:
    start_over(programs)
    results = {}
    for line in lines_of("releases.commands"):
        kind, command, *rest = re.split(r"\t+", line)
        marks = " ".join(rest).split()
        check(set(marks) <= MARKS, "unknown mark", line)
        if kind == "do":
            check(shell(command), programs, mode, line)
        elif kind == "until":
            eventually(lambda command=command: shell(command), programs, mode, line)
        else:
            check(command not in results, "listed twice", line)
            result = results[command] = observe(command, marks, mode)
            # Otherwise a mistake in the list could make both releases fail alike.
            if (programs, mode) == (NEW, "piped"):
                same(result.status, int(kind), command, result)
    return results


def differences(old: Result, new: Result, old_piped: Result) -> list[str]:
    found = {
        "status": old.status != new.status,
        "stdout": new.stdout not in (old.stdout, old_piped.stdout),
        "as-piped": old.stdout != new.stdout == old_piped.stdout,
        "+keys": new.keys - old.keys,
        "-keys": old.keys - new.keys,
        "+stderr": new.stderr and not old.stderr,
        "-stderr": old.stderr and not new.stderr,
        "+question": new.has_asked and not old.has_asked,
        "-question": old.has_asked and not new.has_asked,
    }
    return [name for name, differs in found.items() if differs]


def allowed_differences() -> set[tuple[str, str, str]]:
    allowed, has_reason = set(), False
    for line in lines_of("releases.allowed"):
        if not line.startswith("\t"):
            has_reason = True
            continue
        check(has_reason, "no reason", line)
        modes, names, command = re.split(r"\t+", line.strip())
        for mode in MODES if modes == "both" else [modes]:
            allowed.update((mode, name, command) for name in names.split())
    return allowed


def describe(old: Result, new: Result) -> None:
    for sign, one, other in ("-", old, new), ("+", new, old):
        print(f"\t{sign}exit {one.status}, stderr {one.stderr[:200]}", *sorted(one.keys - other.keys))
    for line in list(difflib.unified_diff(old.stdout.split("\n"), new.stdout.split("\n"), n=0))[2:]:
        print(f"\t{line.rstrip()}")


def check_coverage() -> None:
    """Each command in the help succeeds somewhere in the list."""
    usage = subprocess.check_output([f"{NEW}/dfsctl", "help"], text=True)
    synopses = re.findall(r"(?m)^  ([a-z]+)( [a-z]+)?", usage)
    check(synopses, "no commands", usage)
    firsts, listed = [first for first, _ in synopses], "\n".join(lines_of("releases.commands"))
    for first, second in synopses:
        name = first + second if firsts.count(first) > 1 else first
        check(re.search(rf"(?m)^0\t@\d {name}\b(?! -h)", listed), "not in releases.commands", name)


def compare() -> None:
    allowed, found = allowed_differences(), set()
    new, old = ({mode: run_list(programs, mode) for mode in MODES} for programs in (NEW, OLD))
    for mode in MODES:
        for command, result in new[mode].items():
            names = differences(old[mode][command], result, old["piped"][command])
            entries = {(mode, name, command) for name in names}
            found |= entries
            if entries - allowed:
                print("FAILED: differs:", mode, " ".join(names), command, sep="\t")
                describe(old[mode][command], result)
    for entry in sorted(allowed - found):
        print("FAILED: no longer differs:", *entry, sep="\t")
    check(found == allowed, "the differences are not those in releases.allowed")
    print(f"{len(new['piped'])} commands, {len(found)} allowed differences")


if not os.path.exists(f"{OLD}/dfsd"):
    skip("the last release is not built: sh regress/before")
os.umask(0o022)
check_coverage()
compare()
