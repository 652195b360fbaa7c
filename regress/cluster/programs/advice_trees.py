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

# cluster_up 3
"""Follows the advice about quotas, imports, restores and snapshots."""

import glob
import json
import os
import shutil
import subprocess

from advice import advice, fill, healthy, problems, refusal, remedy, shell
from disks import MIB, hanging
from files import command, does
from nodes import CLUSTER, A, check, eventually, get, put, same, skip
from restarts import ctl, edit_conf
from tars import member, tar

if not shutil.which("strace"):
    skip("no strace")

DATA = os.urandom(MIB)
NOBODY = 65534
ARCHIVE = tar(member("data", data=DATA * 4))


def quota_of(path):
    (quota,) = json.loads(does(1, "-j", "quota", path))["quotas"]
    return quota


def snapshots():
    found = json.loads(does(1, "-j", "show", "snapshots"))["snapshots"]
    return [snapshot["name"] for snapshot in found if snapshot["state"] != "dropping"]


def drop_snapshots():
    for name in snapshots():
        does(1, "snapshot", "drop", name)


def directory_quotas():
    """A snapshot keeps the deleted file, but not within the quota."""

    def raise_limit():
        words = remedy(1, "quota", "delete files there, or run dfsctl quota {} {}")
        shell(1, "dfsctl quota " + " ".join(words))
        healthy(1, 2, 3)

    os.mkdir(f"{A}/a b")
    does(1, "quota", "-b", "1536K", "-i", "100", "/a b")
    put(f"{A}/a b/first", DATA)
    does(1, "snapshot", "take", "keeps")
    remedy(1, "quota", "delete files there, or run dfsctl quota {} {}")
    os.unlink(f"{A}/a b/first")
    healthy(1, 2, 3)
    put(f"{A}/a b/first", DATA)
    raise_limit()
    check(100 in quota_of("/a b").values(), "the other limit is gone")
    put(f"{A}/a b/second", DATA)
    does(1, "quota", "-i", "3", "/a b")
    raise_limit()
    put(f"{A}/a b/third", b"")
    shutil.rmtree(f"{A}/a b")
    drop_snapshots()


def root_quota():
    put(f"{A}/large", DATA * 8)
    does(1, "snapshot", "take", "keeps")
    does(1, "quota", "-b", "8M", "/")
    remedy(2, "space", "raise it with dfsctl quota {} /, or delete files")
    os.unlink(f"{A}/large")
    healthy(1, 2, 3)
    for limit in ("-b", "4K"), ("-i", "1"):
        does(1, "quota", *limit, "/")
        (option,) = remedy(2, "space", "raise it with dfsctl quota {} /, or delete files")
        shell(2, f"dfsctl quota {option} /")
        healthy(1, 2, 3)
        does(1, "quota", limit[0], "0", "/")
    drop_snapshots()


def interrupt_import(path):
    with subprocess.Popen(command(2, "import", path), stdin=subprocess.PIPE) as importer:
        importer.stdin.write(ARCHIVE[: 3 * MIB])
        importer.stdin.flush()
        eventually(lambda: glob.glob(f"{A}/private/.dfsd-import.*/.dfsd-import.*"))
        same([problem for problem in problems(1) if problem["kind"] == "import"], [])
        importer.kill()


def health_of_a_user():
    program = shutil.copy(command(1)[0], CLUSTER)
    words = [program, *command(1, "health")[1:]]
    return subprocess.run(words, user=NOBODY, group=0, capture_output=True, check=False).stdout


def imports():
    os.mkdir(f"{A}/private")
    interrupt_import("/private/it's")
    remedy(1, "import", "repeat the import, or run rm -r {}")
    printed = health_of_a_user()
    advice(printed, "run dfsctl health as root for the path and the remedy")
    check(b"private" not in printed, printed)
    (path,) = remedy(1, "import", "repeat the import, or run rm -r {}")
    shell(1, f"rm -r {path}")
    healthy(1, 2, 3)
    same(os.listdir(f"{A}/private"), [])

    # Node 3 has no writable mount.
    edit_conf(3, '/mnt" {\n', '/mnt" {\n\tread only yes\n')
    does(3, "reload")
    interrupt_import("/private/new")
    remedy(3, "import", "repeat the import, or remove that directory through a mount")
    does(3, "import", "/private/new", data=ARCHIVE)
    edit_conf(3, "\tread only yes\n", "")
    does(3, "reload")
    ctl("wait", 3)
    healthy(1, 2, 3)
    same(os.listdir(f"{A}/private"), ["new"])
    check(get(f"{A}/private/new/data") == DATA * 4)


def interrupt_restore():
    """Kills a restore that waits for the data of an appended file.  Returns the undo command."""

    def is_held():
        found = json.loads(does(1, "-j", "show", "snapshots"))["snapshots"]
        return any(snapshot["name"] == "good" and snapshot["held"] for snapshot in found)

    words = command(2, "snapshot", "restore", "good", "/site")
    with (
        hanging(2, os.stat(f"{A}/site/page").st_ino, "pread64,copy_file_range"),
        subprocess.Popen(words, stdout=subprocess.PIPE, text=True) as restorer,
    ):
        try:
            eventually(is_held)
        finally:
            restorer.kill()
        return restorer.stdout.readline().removeprefix("to undo: ")


def restores():
    os.mkdir(f"{A}/site")
    for choice, page in ("repeat", DATA), ("undo", DATA + b"new"), ("release", DATA + b"new"):
        put(f"{A}/site/page", DATA, os.O_TRUNC)
        does(1, "snapshot", "take", "good")
        put(f"{A}/site/page", b"new", os.O_APPEND)
        undo = interrupt_restore()
        (release,) = remedy(1, "snapshot", "repeat or undo it, {}")
        (name,) = advice(release, "or use dfsctl snapshot release {}")
        commands = {
            "repeat": f"dfsctl snapshot restore {name} /site",
            "undo": undo,
            "release": f"dfsctl snapshot release {name}",
        }
        shell(1, commands[choice])
        healthy(1, 2, 3)
        check(get(f"{A}/site/page") == page, choice)
        same(os.listdir(f"{A}/site"), ["page"], choice)
        drop_snapshots()


def increments():
    """The quota is lowered after the import has checked it."""
    put(f"{A}/site/page", b"small", os.O_TRUNC)
    does(1, "snapshot", "take", "base")
    os.mkdir(f"{A}/copies")
    # A quota on existing files applies only after its scan.
    does(1, "quota", "-b", "100M", "/copies")
    does(1, "import", "/copies/it's", data=does(1, "export", "-f", "base", "/site"))
    put(f"{A}/site/large", DATA * 2)
    increment = does(1, "export", "-i", "base", "/site")
    words = command(2, "import", "-i", "/copies/it's")
    with subprocess.Popen(words, stdin=subprocess.PIPE, stderr=subprocess.PIPE) as importer:
        importer.stdin.write(increment[: 2 * MIB])
        does(2, "quota", "-b", "1M", "/copies")
        check(b"applied in part" in importer.communicate(increment[2 * MIB :])[1])
    _, undo = remedy(1, "snapshot", "repeat a restore, {}; to undo an import, run {}")
    shell(1, undo)
    healthy(1, 2, 3)
    same(os.listdir(f"{A}/copies/it's"), ["page"])
    does(1, "quota", "-d", "/copies")
    does(2, "import", "-i", "/copies/it's", data=increment)
    check(get(f"{A}/copies/it's/large") == DATA * 2)
    drop_snapshots()


def snapshot_commands():
    does(1, "snapshot", "take", "one")
    advice(refusal(2, "snapshot", "take", "one"), "snapshot exists: use another name")
    does(2, "snapshot", "take", "two")
    with subprocess.Popen(command(2, "export", "-f", "one"), stdout=subprocess.PIPE) as reader:
        check(reader.stdout.read(1))
        printed = refusal(3, "snapshot", "drop", "one")
        advice(printed, "snapshot in use: end the command that reads it")
        reader.terminate()
    healthy(1, 2, 3)
    does(3, "snapshot", "drop", "one")
    same(snapshots(), ["two"])


fill(1)
directory_quotas()
root_quota()
imports()
restores()
increments()
snapshot_commands()
healthy(1, 2, 3)
