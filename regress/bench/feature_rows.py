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

"""The rows of features.py.

A step of a row is a function or a shell command.  It runs in the row's own directory, on the mount
of node 2 or on the local disk.  A shell command has the functions of PRELUDE, and these variables:

    N        the size of the input, in the row's unit
    TURN     the number of the turn, from 0
    FILE     a local file of N MiB, in the rows that count MiB
    ARCHIVE  a local archive of a tree of N files, in the rows that count files
    TREE     a directory beside the row's, which the rows share
    SCRATCH  a local directory
"""

import os
import random
import signal
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path

from copies import COPIES, MIB
from cost import NODES
from tasks import metric
from workloads import BLOCK

NODE = NODES[1]
DFSCTL = (f"{os.environ['BIN']}/dfsctl", "-s", f"{NODE}/dfsd.sock")
PRELUDE = r"""
dfsctl() { "$BIN/dfsctl" -s "$CLUSTER/n2/dfsd.sock" "$@"; }

# unpack DIRECTORY: by the fastest method.
unpack() {
    if [ "$SIDE" = dfsd ]; then
        dfsctl import "$1" <"$ARCHIVE"
    else
        mkdir "$1" && tar -xf "$ARCHIVE" -C "$1"
    fi
}

# Makes two files of the shared tree longer, and gives them new inodes.
change() {
    for file in "$TREE"/tree/0/0/[01].c; do
        { cat "$file" && echo changed; } >new && mv new "$file"
    done
}

# keep NAME: a snapshot, or on the local disk a tree of hard links.
keep() {
    if [ "$SIDE" = dfsd ]; then dfsctl snapshot take "$1"; else cp -al "$TREE" "$1"; fi
}
"""


@dataclass(frozen=True)
class Turn:
    directory: Path
    size: int
    is_local: bool
    environment: dict[str, str]


Step = str | Callable[[Turn], None]


@dataclass(frozen=True)
class Row:
    unit: str
    small: int
    large: int
    # The step that is timed, and its counterpart on the local disk if that differs.
    work: Step
    local: Step = ""
    # Untimed steps: once for the row, before each turn, and once at the end.
    setup: Step = ""
    before: Step = ""
    cleanup: Step = "rm -rf ./*"
    # A shell command that repeats during each turn.  The counts would include it, so there are none.
    background: str = ""
    # Starts work that dfsd does by itself, and returns when it has begun.  Such a row has one turn.
    trigger: Callable[[], None] | None = None


def shell(command: str) -> list[str]:
    return ["bash", "-eo", "pipefail", "-c", PRELUDE + command]


def run(step: Step, turn: Turn) -> None:
    if callable(step):
        step(turn)
    elif step:
        subprocess.run(
            shell(step),
            cwd=turn.directory,
            env=turn.environment,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.PIPE,
            text=True,
            check=True,
        )


@contextmanager
def repeating(command: str, turn: Turn) -> Iterator[None]:
    """Repeats a command in the background.  Its first run ends before the caller continues."""
    loop = shell(f"{command}; echo; while :; do {command}; done")
    with subprocess.Popen(
        loop, cwd=turn.directory, env=turn.environment, stdout=subprocess.PIPE, process_group=0
    ) as process:
        try:
            if process.stdout:
                process.stdout.readline()
            yield
        finally:
            os.killpg(process.pid, signal.SIGTERM)
            if process.stdout:
                process.stdout.read()
    if process.returncode != -signal.SIGTERM:
        raise subprocess.CalledProcessError(process.returncode, command, stderr="background work")


def evict(turn: Turn) -> None:
    """Removes the row's files, and node 2's backing files for them, from the page cache."""
    paths = list(turn.directory.iterdir())
    if not turn.is_local:
        inodes = [path.stat().st_ino for path in paths]
        paths += [NODE / f"db/data/{ino % 256:02x}/{ino:x}" for ino in inodes]
    for path in paths:
        with path.open("rb") as file:
            os.fsync(file.fileno())
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def write_random_file(turn: Turn) -> None:
    """Writes a MiB for each read."""
    with (turn.directory / "file").open("wb", buffering=0) as file:
        file.writelines([random.Random(1).randbytes(MIB)] * turn.size)


def read_randomly(turn: Turn) -> None:
    with (turn.directory / "file").open("rb", buffering=0) as file:
        for block in random.Random(1).sample(range(turn.size * MIB // BLOCK), turn.size):
            os.pread(file.fileno(), BLOCK, block * BLOCK)


def write_program(turn: Turn) -> None:
    """Writes C files that share a header."""
    (turn.directory / "common.h").write_text("#include <stdio.h>\n")
    for number in range(turn.size):
        name = f"f{number}" if number else "main"
        source = f'#include "common.h"\nint {name}(void) {{ return puts("{name}"); }}\n'
        (turn.directory / f"{name}.c").write_text(source)


def change_scrub(old: str, new: str) -> None:
    conf = NODE / "conf"
    conf.write_text(conf.read_text().replace(f"scrub {old}\n", f"scrub {new}\n"))
    subprocess.run([*DFSCTL, "reload"], capture_output=True, text=True, check=True)


def await_metric(name: str) -> None:
    deadline = time.monotonic() + 600
    while not metric(NODE, name):
        if time.monotonic() > deadline:
            raise SystemExit(f"features: {name}: still 0 after ten minutes")
        time.sleep(0.02)


def start_scrub() -> None:
    """raftd notices the new rate within ten seconds."""
    change_scrub("0", "100G")
    await_metric("dfsd_scrub_bytes_total")


def finish_scrub(_turn: Turn) -> None:
    await_metric("dfsd_scrub_passes_total")


def stop_scrub(_turn: Turn) -> None:
    change_scrub("100G", "0")


def file_row(work: Step, local: Step = "", setup: Step = "", before: Step = "rm -f file") -> Row:
    return Row("MiB", 1, 64, work, local, setup, before)


def tree_row(work: Step, local: Step = "", setup: str = "", before: Step = "") -> Row:
    setup = f'[ -d "$TREE" ] || unpack "$TREE"; {setup}'
    return Row("file", 100, 10000, work, local, setup, before, cleanup="")


def removal_row(work: Step) -> Row:
    return Row("file", 20, 2000, work, "rm -r tree", before='unpack "$PWD/tree"')


READ = "dd if=file bs=1M status=none"
CHECKSUM = 'find "$TREE" -type f -exec cat {} + | cksum'
RSYNC = 'rsync -a --delete "$TREE/" "$SCRATCH/{0}" && sync -f "$SCRATCH"'
MIRROR = 'dfsctl mirror "$TREE" "$SCRATCH/{0}"'
SYNCED = Row("write", 10, 300, 'dd if=/dev/zero of=log bs=100 count="$N" oflag=dsync status=none')

# The rows that read the entire file system come first, while it has only the shared tree.
ROWS = {
    "idle": Row("ms", 1, 1000, lambda turn: time.sleep(turn.size / 1000)),
    "scrub": replace(tree_row(finish_scrub, CHECKSUM), trigger=start_scrub, cleanup=stop_scrub),
    "verify": tree_row("dfsctl verify", CHECKSUM),
    **{name: file_row(command) for name, command in COPIES.items()},
    "stdio-append": replace(file_row('sed "" "$FILE" >>file && sync file'), large=2),
    "cp-inside": file_row("cp old file && sync file", setup=COPIES["dd"] + " && mv file old"),
    "put": file_row('dfsctl put "$PWD/file" "$FILE"', COPIES["dd"]),
    "get": file_row('dfsctl get "$PWD/file"', READ, COPIES["dd"], evict),
    "read": file_row(READ, setup=COPIES["dd"], before=evict),
    "readers": file_row(
        "printf '%s\\n' x?? | xargs -P 4 -I % dd if=% bs=128k status=none",
        setup='split -n 4 "$FILE"',
        before=evict,
    ),
    "random": Row("read", 32, 2048, read_randomly, setup=write_random_file, before=evict),
    "write-100": Row(
        "write",
        100,
        20000,
        'dd if=/dev/zero of=file bs=100 count="$N" conv=fsync status=none',
        before="rm -f file",
    ),
    "synced": SYNCED,
    "synced-busy": replace(
        SYNCED,
        large=100,
        background="dd if=/dev/zero of=bulk bs=1M count=16 conv=notrunc,fsync status=none",
    ),
    "script": Row(
        "start",
        5,
        200,
        "for ((i = 0; i < N; i++)); do ./script; done",
        setup="echo '#!/bin/sh' >script && chmod +x script",
        before="./script",
    ),
    "compile": Row(
        "object",
        2,
        30,
        "printf '%s\\n' *.c | xargs -P 2 -n 1 cc -c && cc -o program *.o",
        setup=write_program,
        before="rm -f program *.o",
    ),
    "ls": tree_row('ls -lR "$TREE"'),
    "dfsctl-ls": tree_row('dfsctl ls -lR "$TREE"', 'ls -lR "$TREE"'),
    "snapshot": tree_row('keep "take$TURN"'),
    "diff": tree_row(
        'dfsctl snapshot diff old "$TREE"', 'rsync -ain --delete "$TREE/" old', "keep old; change"
    ),
    "restore": tree_row(
        'dfsctl snapshot restore good "$TREE"',
        'rsync -a --delete good/ "$TREE" && sync -f .',
        "keep good",
        "change",
    ),
    # GNU tar reads no data if it writes to /dev/null.
    "export": tree_row('dfsctl export "$TREE" | cat', 'tar -c -C "$TREE" . | cat'),
    "export-changes": tree_row(
        'dfsctl export -i base "$TREE" | cat',
        'tar -c -N ./base -C "$TREE" . | cat',
        "keep base; touch base; change",
    ),
    "mirror": tree_row(MIRROR.format("mirror$TURN"), RSYNC.format("rsync$TURN")),
    "mirror-changes": tree_row(
        MIRROR.format("mirror"),
        RSYNC.format("rsync"),
        f'if [ "$SIDE" = dfsd ]; then {MIRROR.format("mirror")}; else {RSYNC.format("rsync")}; fi',
        "change",
    ),
    "rm": removal_row("rm -r tree"),
    "dfsctl-rm": removal_row('dfsctl rm -r "$PWD/tree"'),
    "import": Row("file", 100, 5000, 'unpack "$PWD/$TURN" && sync -f .', cleanup=""),
}
