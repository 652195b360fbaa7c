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

"""advice_stalls.py: advice that dfsctl gives only after a long wait leads to the intended
result.  A silent node is presumed dead after 20 seconds, in place of nine minutes."""

# setup: export DFSD_DEAD_AFTER=20
# cluster_up 3
# setup: grep -q '^net=netns' "$CLUSTER/cluster" || skip "no network namespaces"

import io
import os
import subprocess
import tarfile

from advice import STORED, advice, fill, healthy, refusal
from files import attempt, command, does, used
from nodes import CLUSTER, A, B, check, eventually, get, put, same
from restarts import ctl, logged, make_leader

MIB = 1 << 20

print("a restore needs the quota of a file that is still open")
saved = os.urandom(2 * MIB)
os.mkdir(f"{A}/q")
does(1, "quota", "-b", "3M", "/q")
put(f"{A}/q/box", saved)
does(1, "snapshot", "take", "q")
put(f"{A}/q/box", os.urandom(2 * MIB))
with open(f"{B}/q/box", "rb"):
    advice(
        refusal(1, "snapshot", "restore", "q", "/q"),
        "{}: removed files still count against the quota: stop the programs that have them open, "
        "and start the nodes that are down",
    )
eventually(lambda: used(1)[0] < MIB)
does(1, "snapshot", "restore", "q", "/q")
check(get(f"{B}/q/box") == saved)

print("a node is presumed dead during an upload")
make_leader(1)
data = os.urandom(4 * MIB)
inodes = used(1)[1]
words = command(3, "put", "/upload")
with subprocess.Popen(words, stdin=subprocess.PIPE, stderr=subprocess.PIPE) as upload:
    upload.stdin.write(data[: 3 * MIB])
    eventually(lambda: used(1)[1] > inodes)
    ctl("cut", 3)
    eventually(lambda: logged(1, "presumed dead") and used(1)[1] == inodes)
    ctl("heal")
    healthy(1, 2, 3)
    printed = upload.communicate(data[3 * MIB :])[1]
same(upload.returncode, 1, printed)
advice(printed, "the upload was interrupted: try again")
does(3, "put", "/upload", data=data)
check(get(f"{A}/upload") == data)

print("an export on a node that resyncs")
ctl("stop", 3)
name = fill(1, 16 * MIB)
put(f"{CLUSTER}/n3/db/resync", b"begun\n")
ctl("slow", 1, 3)
ctl("start", 3)
eventually(lambda: b"alarm: resync:" in attempt(3, "status").stdout)
advice(refusal(3, "export"), "{}: {}: wait for the resync, or use another node")
archives = [does(2, "export")]
ctl("slow", 1000, 3)
healthy(1, 2, 3)
archives.append(does(3, "export"))
for archive in archives:
    with tarfile.open(fileobj=io.BytesIO(archive)) as reader:
        check(reader.extractfile(f"./{name}").read() == STORED[name])
