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

# cluster_up 3 -g "scrub 0" -o "timeout 5"
"""Follows "Data corruption", "Diverged replicas" and the advice after a rollback, mostly while
another node is down.  A node that rejoins gets a new ID, so the numbers here are machines."""

import glob
import json
import os
import re
import shutil
import struct
import sys

from advice import (
    STORED,
    advice,
    empty,
    fill,
    healthy,
    problems,
    refusal,
    remedy,
    shell,
)
from disks import MIB, db, log
from files import attempt, does, local
from machines import peers
from nodes import CLUSTER, A, check, eventually, get, put, same, skip
from restarts import ctl, edit_conf, make_leader, resync

if sys.platform != "linux":
    skip("needs iptables")


def id_of(node):
    return json.loads(attempt(node, "-j", "status").stdout)["node"]


def texts(node):
    return "\n".join(problem["text"] for problem in problems(node))


def last_index(node, of):
    """Where the log of node `of` ends.  A follower knows that of its peers from their pings."""
    return next(peer["matched"] for peer in peers(node) if peer["id"] == of)


def backing_file(node, name):
    """Waits until the node has applied all changes."""
    does(node, "get", f"/{name}")
    ino = os.stat(f"{A}/{name}").st_ino
    return f"{db(node)}/data/{ino % 256:02x}/{ino:x}"


def corrupt(path, offset=9000):
    with open(path, "r+b") as file:
        file.seek(offset)
        file.write(b"corrupted")


def replace_in(path, old, new):
    """Returns whether the file had these bytes."""
    with open(path, "r+b") as file:
        places = [found.start() for found in re.finditer(re.escape(old), file.read())]
        for place in places:
            os.pwrite(file.fileno(), new, place)
    return bool(places)


def crc32c(data):
    crc = 0xFFFFFFFF
    for byte in data:
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ 0x82F63B78 * (crc & 1)
    return crc ^ 0xFFFFFFFF


def diverge(node):
    """Changes a small file in the node's database, with the checksums of its record.  Returns its
    path, whose next change reveals that."""
    name = fill(1, 20)
    # Otherwise a read would change the record.
    os.utime(f"{A}/{name}", (2**31 - 1, 0))
    key = b"i" + struct.pack(">Q", os.stat(f"{A}/{name}").st_ino)
    does(node, "get", f"/{name}")
    ctl("stop", node)
    with open(f"{db(node)}/meta/data.mdb", "r+b") as file:
        data = file.read()
        for found in re.finditer(re.escape(key), data):
            low, high, _, length = struct.unpack_from("=HHHH", data, found.start() - 8)
            value = data[found.end() + 8 : found.end() + (low | high << 16)]
            if length == len(key) and STORED[name] in value:
                value = value.replace(STORED[name], bytes(20))
                sums = struct.pack(">II", crc32c(key), crc32c(key + value))
                os.pwrite(file.fileno(), sums + value, found.end())
    ctl("start", node)
    ctl("wait", node)
    return f"{A}/{name}"


def start_all_and_verify():
    """Step 1 of "Data corruption".  A node that is being repaired is not compared."""
    ctl("start", 1, 2, 3)
    attempt(1, "verify")
    healthy(1, 2, 3)
    does(1, "verify")


def join_again(node, token, *options):
    empty(node)
    ctl("start", node)
    does(node, "join", *options, token.strip())


def replace_disk(node):
    old = id_of(node)
    ctl("stop", node)
    join_again(node, shell(1, f"dfsctl token {old}"))
    healthy(1, 2, 3)


def rollback():
    """A firewall keeps the log from the restored node.  Without node 2, the cluster needs it."""
    make_leader(2)
    ctl("stop", 3)
    shutil.copytree(db(3), f"{db(3)}.old")
    shell(3, f"chown -R _dfsd: {db(3)}.old")
    ctl("start", 3)
    name = fill(3)
    does(3, "get", f"/{name}")
    last = last_index(3, of=3)
    healthy(1, 2, 3)
    # Node 1 can detect the rollback only after a ping has shown it that node 3 has applied the file.
    eventually(lambda: last_index(1, of=3) > last, "no ping")
    make_leader(1)
    ctl("stop", 2, 3)
    shutil.rmtree(db(3))
    os.rename(f"{db(3)}.old", db(3))
    rule = ["INPUT", "-w", "-p", "tcp", "--dport", 7400, "-j", "DROP"]
    ctl("exec", 3, "iptables", "-A", *rule)
    ctl("start", 3)
    (pointer,) = remedy(
        3, "rollback", "keep its data directory, start all nodes and check the network; {}", of=3
    )
    same(advice(pointer, 'see "{}" in dfs-repair(7)'), ("Restored or cloned nodes",))
    remedy(3, "quorum", "check the network and the other voters", of=3)
    ctl("start", 2)
    ctl("exec", 3, "iptables", "-D", *rule)
    healthy(1, 2, 3)


def only_intact_copy_is_down():
    name = fill(1)
    paths = [backing_file(node, name) for node in (1, 2, 3)]
    ctl("stop", 2)
    corrupt(paths[0])
    corrupt(paths[2])
    attempt(1, "verify")
    same(remedy(1, "corrupt", 'see "{}" in dfs-repair(7)'), ("Data corruption",))
    start_all_and_verify()
    replace_disk(3)


def block_without_checksum():
    name = fill(1, MIB)
    path = backing_file(3, name)
    ctl("stop", 3)
    # The checksums of the first blocks are in the metadata, so node 3 would repair those itself.
    corrupt(path, MIB // 2)
    os.unlink(f"{path}.sums")
    ctl("start", 3)
    ctl("wait", 3)
    check(f"/{name}".encode() in attempt(1, "verify").stdout)
    same(remedy(1, "verify", 'see "{}" in dfs-repair(7)'), ("Data corruption",))
    shell(1, f"cd {A}; cp -p {name} {name}.new && mv {name}.new {name}")
    healthy(1, 2, 3)


def no_intact_copy():
    """A snapshot keeps the corrupt data after the file is restored."""
    name = fill(1)
    does(1, "snapshot", "take", "has")
    for path in [backing_file(node, name) for node in (1, 2, 3)]:
        corrupt(path)
    resync(3)
    inode, *_ = advice(log(3), "{}: {} blocks from {} on: corrupt on all nodes: restore the file")
    same(shell(1, f"find {A} -inum {inode.split()[-1]}"), f"{A}/{name}\n")
    check(f"/{name}".encode() in attempt(1, "verify").stdout)
    same(remedy(1, "verify", 'see "{}" in dfs-repair(7)'), ("Data corruption",))
    same(remedy(1, "corrupt", 'see "{}" in dfs-repair(7)'), ("Data corruption",))
    shell(1, f"cp {local('backup', STORED[name])} {A}/{name}")
    check(b"kept for a snapshot" in attempt(1, "verify").stdout)
    check(name.encode() in attempt(1, "export", "-k", "-f", "has").stderr)
    does(1, "snapshot", "drop", "has")
    healthy(1, 2, 3)
    does(1, "verify")


def corrupt_metadata():
    name = fill(1, 20)
    does(3, "get", f"/{name}")
    ctl("stop", 2, 3)
    check(replace_in(f"{db(3)}/meta/data.mdb", STORED[name], bytes(20)))
    ctl("start", 3)
    eventually(lambda: attempt(3, "get", f"/{name}") and "wrong checksum" in texts(3))
    same(remedy(3, "corrupt", 'see "{}" in dfs-repair(7)'), ("Data corruption",))
    start_all_and_verify()


def corrupt_log():
    ctl("stop", 2)
    ctl("wait", 1, 3)
    name = fill(1, 20)
    # These mark the record as durable.
    for _ in range(3):
        fill(3, 20)
    segments = glob.glob(f"{db(3)}/wal/[0-9]*")
    check(sum(replace_in(path, STORED[name], bytes(20)) for path in segments))
    edit_conf(3, "scrub 0", "scrub 1G every 1s")
    does(3, "reload")
    same(remedy(1, "corrupt", 'see "{}" in dfs-repair(7)'), ("Data corruption",))
    advice(texts(1), "log: corrupt on disk: check the disk")
    start_all_and_verify()
    edit_conf(3, "scrub 1G every 1s", "scrub 0")
    does(3, "reload")


def divergence_while_a_node_is_down():
    path = diverge(3)
    ctl("stop", 2)
    ctl("wait", 1, 3)
    os.chmod(path, 0o600)
    same(remedy(1, "diverged", 'see "{}" in dfs-repair(7)'), ("Diverged replicas",))
    start_all_and_verify()


def divergence_of_two_voters():
    """No majority agrees, and node 1 has no quorum without the wrong node."""
    does(3, "leave")
    ctl("stop", 3)
    path = diverge(2)
    os.chmod(path, 0o600)
    same(remedy(1, "diverged", 'see "{}" in dfs-repair(7)'), ("Diverged replicas",))
    check(path.removeprefix(A).encode() in attempt(1, "verify").stdout)
    ctl("stop", 2)
    eventually(lambda: any(problem["kind"] == "quorum" for problem in problems(1)))
    does(1, "recover", data=b"demo\n")
    ctl("wait", 1)
    join_again(2, does(1, "token").decode())
    healthy(1, 2, allowed=["redundancy"])
    does(1, "verify")


def corruption_beside_a_witness():
    """While node 2 is down, "Replacing a disk" must stop before it discards the copy of node 1."""
    conf = f"{CLUSTER}/n3/conf"
    put(conf, get(conf).split(b'mount "')[0], os.O_TRUNC)
    join_again(3, does(1, "token").decode(), "-w")
    healthy(1, 2, witnesses=[3])
    name = fill(1)
    path, damaged = backing_file(1, name), id_of(1)
    backing_file(2, name)
    ctl("stop", 2)
    ctl("wait", 1)
    corrupt(path)
    attempt(1, "verify")
    same(remedy(3, "corrupt", 'see "{}" in dfs-repair(7)', of=damaged), ("Data corruption",))
    ctl("stop", 1)
    refusal(3, "token", damaged)
    ctl("start", 1, 2)
    ctl("wait", 1, 2)
    attempt(1, "verify")
    healthy(1, 2, witnesses=[3])
    does(1, "verify")
    ctl("stop", 1)
    join_again(1, does(2, "token", str(damaged)).decode())
    healthy(1, 2, witnesses=[3])


fill(1)
rollback()
only_intact_copy_is_down()
block_without_checksum()
no_intact_copy()
corrupt_metadata()
corrupt_log()
divergence_while_a_node_is_down()
divergence_of_two_voters()
corruption_beside_a_witness()
