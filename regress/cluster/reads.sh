#!/bin/sh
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

# reads.sh: who looks much need not ask the leader each time, and yet finds what any
# other node was told to be done; also when leaders change, and one who need not ask hangs.

. "$(dirname "$0")/../lib.sh"
cluster_up 3
mount_more 2 "$(mnt 2).second" "noatime yes"

unasked() { counted "$1" unasked; }

# look ROUNDS [NODE]: something is changed now and then, by any node or that one; all look
# for it without a pause.
look() {
	python3 -B "$TOP/regress/cluster/nodes.py" 100 "$@" <<'END'
import random, threading
rounds, writers = int(sys.argv[2]), [MOUNTS[int(n) - 1] for n in sys.argv[3:]] or MOUNTS
done, over, wrong = 0, False, []

def reader(node):
    try:
        while not over and not wrong:
            want = done
            got = int(open(f"{node}/value").read())
            check(got >= want, f"{node}: {got}, {want} was done")
    except Exception as e:
        wrong.append(e)

def change(n):
    node = random.choice(writers)
    with open(f"{node}/new", "w") as f:
        f.write(f"{n}")
    os.rename(f"{node}/new", f"{node}/value")

change(0)
readers = [threading.Thread(target=reader, args=[node]) for node in MOUNTS]
for thread in readers:
    thread.start()
for n in range(1, rounds + 1):
    time.sleep((0, 0.3, 1.3)[n % 3])
    change(n)
    done = n
over = True
for thread in readers:
    thread.join()
check(not wrong, *wrong)
END
}

look 15 || fail "see above"
for n in $(others "$(leader)"); do
	[ "$(unasked "$n")" -gt 0 ] || fail "node $n has asked each time"
done
need_not_ask() {
	before=$(unasked "$1")
	python3 -c '
import sys
for _ in range(2000):
    open(sys.argv[1]).close()' "$(mnt "$1")/value"
	[ "$(unasked "$1")" -gt $((before + 1000)) ]
}
for n in $(others "$(leader)"); do
	must_within "$LIMIT" need_not_ask "$n"
done

# A follower that fills and empties a directory keeps its lease on it.  Only the creates need it.
fills_unasked() {
	before=$(unasked "$1")
	python3 -c '
import os, sys
names = [f"{sys.argv[1]}/own.{n}" for n in range(200)]
for name in names:
    open(name, "x").close()
for name in names:
    os.unlink(name)' "$(mnt "$1")"
	[ "$(unasked "$1")" -gt $((before + 150)) ]
}
for n in $(others "$(leader)"); do
	must_within "$LIMIT" fills_unasked "$n"
done

# Under a read lease, fused opens files and reports missing names by itself.  An overwrite and a
# new name must still be seen at once, whether another node or another mount has made them.
python3 -B "$TOP/regress/cluster/nodes.py" 100 <<'END' || fail "fused's read lease"
import json, subprocess

def is_leased(node, look):
    """Whether the node's read lease spares a burst of reads their requests to the leader."""
    def count():
        dfsctl = [f"{os.environ['BIN']}/dfsctl", "-s", f"{CLUSTER}/n{node}/dfsd.sock"]
        return json.loads(subprocess.check_output([*dfsctl, "-j", "show", "log"]))["unasked"]
    before = count()
    for _ in range(3000):
        look()
    return count() > before + 1000

serial = 0
for node, reader in enumerate(MOUNTS, 1):
    for writer in (MOUNTS[node % 3], reader, f"{B}.second"):
        serial += 1
        here, there = f"{reader}/d{serial}", f"{writer}/d{serial}"
        os.mkdir(there)
        put(f"{there}/f", b"old")
        # Each change comes directly after the reads that it outdates.
        overwrites = serial % 2
        look = lambda: get(f"{here}/f") if overwrites else os.path.exists(f"{here}/new")
        eventually(lambda: is_leased(node, look), f"node {node} takes no lease")
        for _ in range(50):
            look()
        if overwrites:
            fd = os.open(f"{there}/f", os.O_WRONLY)
            os.write(fd, b"newer")
            os.close(fd)
            same(look(), b"newer", here, there)
        else:
            os.mkdir(f"{there}/new")
            check(look(), here, there)
END

# Leadership goes round.
: >"$CLUSTER/goes_round"
while [ -e "$CLUSTER/goes_round" ]; do
	for n in $NODE_LIST; do
		dfsctl 1 transfer "$n" || break
	done
done >/dev/null 2>&1 &
turner=$!
look 10 || fail "while leaders change"
rm "$CLUSTER/goes_round"
wait "$turner"

# One hangs while it need not ask: the others go on without it, and it finds what they did.
# shellcheck disable=SC2046
set -- $(others "$(leader)")
must_within "$LIMIT" need_not_ask "$1"
ctl pause "$1"
writer lone "$(mnt "$2")"
must_within "$LIMIT" writer_has lone 20
writers_stop
ctl resume "$1"
writer_no_error lone
must_within "$LIMIT" ctl wait "$1"
look 5 || fail "behind one that has hung"
must_trees_equal .
