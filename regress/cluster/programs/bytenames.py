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

"""bytenames.py: the file and backup commands take any name that a mount takes, and print it only
as harmless text."""

# cluster_up 1

import os

from advice import shell
from files import attempt, does, refuses
from machines import log
from nodes import CLUSTER, A, check, get, put, same, there

NAMES = [
    "café".encode("latin-1"),
    "表".encode("shift_jis"),
    b"\x1b[2J\r\t\x7f",
    "right\u202eleft".encode(),
    b"two\nlines\n",
    b"\xff'\"$(false)`false`%s\\n!",
    b"\xfe" * 255,
]


def is_text(printed):
    return printed.decode().replace("\n", "").isprintable()


for number, name in enumerate(NAMES):
    path = b"/" + name + b"/" + name
    mounted = os.fsencode(A) + path
    os.mkdir(os.path.dirname(mounted))
    does(1, "put", path, data=b"old")
    same(get(mounted), b"old")
    same(does(1, "get", mounted), b"old")
    listed = does(1, "ls", path)
    check(is_text(listed) and listed.count(b"\n") == 1, listed)

    # The printed command undoes a restore in place, and one to a new name.
    snapshot = f"s{number}"
    does(1, "snapshot", "take", snapshot)
    put(mounted, b"new")
    check(is_text(does(1, "snapshot", "diff", snapshot, path)), "diff")
    undo = does(1, "snapshot", "restore", snapshot, mounted)
    check(is_text(undo) and undo.count(b"\n") == 1, undo)
    same(get(mounted), b"old")
    shell(1, undo.decode().removeprefix("to undo: "))
    same(get(mounted), b"new")
    other = b"/\x80" + name[1:]
    undo = does(1, "snapshot", "restore", snapshot, path, other)
    same(get(os.fsencode(A) + other), b"old")
    shell(1, undo.decode().removeprefix("to undo: "))
    check(not there(os.fsencode(A) + other), "not undone", undo)

    archive = does(1, "export", b"/" + name)
    does(1, "import", other, data=archive)
    same(does(1, "get", other + b"/" + name), b"new")
    # The second run must recognize its own mirror.
    for _ in range(2):
        does(1, "mirror", other, f"{CLUSTER}/mirror{number}")
    does(1, "rm", path)
    failed = attempt(1, "get", path)
    check(failed.returncode == 1 and is_text(failed.stderr), failed)
    same(failed.stderr.count(b"\n"), 1, failed)

refuses(1, "control character", 1, "txn", data=b"rm /a\x1b\ncommit\n")
check(is_text(log(1)), "the log has control characters")
check(b"/caf\\351/caf\\351" in log(1), "the log has lost a name")
