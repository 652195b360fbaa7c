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

"""advice_files.py: the advice of the file commands and of dfsctl -D leads to the intended result,
and costs neither files nor the quorum."""

# cluster_up 3

import io
import json
import os
import shutil
import signal
import struct
import subprocess
import tarfile
from pathlib import Path

from advice import STORED, advice, fill, healthy, refusal
from files import attempt, does
from nodes import CLUSTER, A, B, check, eventually, get, same, there
from restarts import ctl, kill, pids

BIN = os.environ["BIN"]
COPY = f"{CLUSTER}/copy"


def run(*words):
    return subprocess.run(words, capture_output=True, check=False)


def db(node):
    return f"{CLUSTER}/n{node}/db"


def export(directory, *options):
    return run(f"{BIN}/dfsctl", "-D", directory, "export", *options)


def dfsd(node, *options):
    return run(f"{BIN}/dfsd", "-f", f"{CLUSTER}/n{node}/conf", *options)


def has_all(done, status=0):
    """The export has ended with this status, and has all files of fill()."""
    same(done.returncode, status, done.stderr)
    with tarfile.open(fileobj=io.BytesIO(done.stdout)) as archive:
        for name, contents in STORED.items():
            check(archive.extractfile(f"./{name}").read() == contents, "changed", name)


def copy(source, to=COPY):
    subprocess.run(["rm", "-rf", to], check=True)
    subprocess.run(["cp", "-Rp", source, to], check=True)


def leave(node, name, contents):
    """Creates a file in a data directory, as its owner would have."""
    Path(db(node), name).write_bytes(contents)
    owner = os.stat(db(node))
    os.chown(f"{db(node)}/{name}", owner.st_uid, owner.st_gid)


def crc32c(data):
    crc = 0xFFFFFFFF
    for byte in data:
        crc ^= byte
        for _ in range(8):
            crc = (crc >> 1) ^ (0x82F63B78 if crc & 1 else 0)
    return crc ^ 0xFFFFFFFF


def journal(name, contents):
    """Journal 1 with one file, as in raftd/src/env/file/inodes/journal.rs."""
    check(128 <= len(contents) < 128 * 128, "the length needs two bytes")
    size = bytes([len(contents) % 128 + 128, len(contents) // 128])
    listed = bytes([1, len(name)]) + name.encode() + size
    record = struct.pack("<I", len(listed)) + listed + contents
    return record + struct.pack("<I", crc32c(struct.pack("<Q", 1) + record))


print("put")
advice(refusal(1, "put", "-x", "-c", "1.1", "/new"), "give -c or -x only once")
does(1, "put", "-x", "/new", data=b"new")
same(does(2, "get", "/new"), b"new")
_, directory = advice(
    refusal(1, "put", "/www/page", data=b"page"), "{}: not found: create the directory {} first"
)
does(1, "txn", data=f"mkdir {directory}\ncommit\n".encode())
does(1, "put", "/www/page", data=b"page")

print("a path through a mount")
WWW = f"{CLUSTER}/www"
os.mkdir(WWW)
with open(f"{CLUSTER}/n2/conf", "a") as conf:
    conf.write(f'mount "{WWW}" {{\nsubtree "/www"\n}}\n')
others = pids(2, "fused")
does(2, "reload")
eventually(lambda: there(f"{WWW}/page"))
(fused,) = pids(2, "fused") - others
os.kill(fused, signal.SIGSTOP)
try:
    # The new raftd does not know which directory the mount shows.
    kill(2, "raftd")
    eventually(lambda: attempt(2, "get", "/www/page").returncode == 0)
    advice(refusal(2, "get", f"{WWW}/page"), "fused does not answer: try again later")
finally:
    os.kill(fused, signal.SIGCONT)
eventually(lambda: attempt(2, "get", f"{WWW}/page").stdout == b"page")
os.rename(f"{B}/www", f"{B}/www.old")
os.mkdir(f"{B}/www")
(subtree,) = advice(
    refusal(2, "put", f"{WWW}/page", data=b"newer"),
    "its directory is no longer at {}: see dfsctl health, "
    "or give the path from the root of the file system",
)
does(2, "put", f"{subtree}/page", data=b"newer")
same([get(f"{A}/{name}/page") for name in ("www", "www.old")], [b"newer", b"page"])
os.rename(f"{B}/www", f"{B}/www.new")
os.rename(f"{B}/www.old", f"{B}/www")

print("the node runs, and the quorum depends on it")
large = STORED[fill(1, 10_000)]
record = STORED[fill(1, 100)]
healthy(1, 2, 3)
ctl("stop", 3)
advice(export(db(1)).stderr, "in use: omit -D, or stop dfsd if the cluster has no quorum")
eventually(lambda: attempt(1, "ls").returncode == 0)
has_all(attempt(1, "export"))
ctl("stop", 1, 2)
has_all(export(db(1)))

print("damage")
copy(db(3))
with open(f"{COPY}/identity", "a") as identity:
    identity.write("witness\n")
advice(export(COPY).stderr, "a witness has no file data: use another node")
has_all(export(db(2)))
Path(COPY, "identity").write_text("damaged\n")
advice(export(COPY).stderr, "the file identity is damaged or missing: use -k to ignore that")
has_all(export(COPY, "-k"))
copy(db(3))
os.rename(f"{COPY}/wal", f"{COPY}/lost")
advice(export(COPY).stderr, 'use -k to export what is left, or see "Salvage" in dfs-repair(7)')
has_all(export(COPY, "-k"), 2)

if run("sh", "-c", "unshare -m true").returncode == 0:
    print("damaged metadata on a read-only disk")
    copy(db(3))
    metadata = Path(COPY, "meta/data.mdb")
    check(record in metadata.read_bytes(), "not in the metadata")
    metadata.write_bytes(metadata.read_bytes().replace(record, record[::-1]))
    script = 'mount -r --bind "$0" "$0" && "$1" -D "$0" export'
    advice(
        run("unshare", "-m", "sh", "-c", script, COPY, f"{BIN}/dfsctl").stderr,
        "copy the directory to a writable file system with free space, and export that",
    )
    copy(COPY, f"{COPY}.writable")
    has_all(export(f"{COPY}.writable"))

print("a power cut has discarded a new file")
(backing,) = (path for path in Path(db(3)).glob("data/*/*") if path.read_bytes() == large)
os.makedirs(f"{db(3)}/spare", exist_ok=True)
shutil.chown(f"{db(3)}/spare", os.stat(db(3)).st_uid)
leave(3, "spare/journal.0000000000000001", journal(str(backing.relative_to(db(3))), large))
backing.unlink()
advice(export(db(3)).stderr, "run dfsd -s to restore them, or use -k to export what is left")
same(export(db(3), "-k").returncode, 2)
same(dfsd(3, "-s").returncode, 0)
has_all(export(db(3)))

print("a crash while a rebuilt log is installed")
os.rename(f"{db(3)}/wal", f"{db(3)}/wal.salvaged")
leave(3, "salvage", b"log 1\n")
advice(
    export(db(3)).stderr,
    "a repair was interrupted: run dfsd -s on this data directory to complete it",
)
same(dfsd(3, "-s").returncode, 0)
has_all(export(db(3)))
ctl("start", 1, 2, 3)
healthy(1, 2, 3)

print("a salvage was interrupted")
cluster = json.loads(does(1, "-j", "status"))["cluster"]
ctl("stop", 1, 2, 3)
leave(1, "salvage", b"begun\n")
advice(export(db(1)).stderr, "a salvage was interrupted: run dfsd -S again on this data directory")
same(dfsd(1, "-S", cluster).returncode, 0)
has_all(export(db(1)))
ctl("start", 1)
healthy(1)
