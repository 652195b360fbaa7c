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

# salvage.sh: the logs or databases of all three nodes are damaged, and all have set them
# aside.  The steps of "Salvage" in dfs-repair(7) find the node with the newest state and make a
# cluster of it, which another node joins.  Then a single node starts with a flipped bit in
# its log, and is salvaged without its log.

# shellcheck source=regress/lib.sh
. "$(dirname "$0")/../lib.sh"
cluster_join 3

db() { echo "$CLUSTER/n$1/db"; }
# salvage N FLAG...: the report is in $CLUSTER/report.N.
salvage() {
	n=$1
	shift
	DFSD_LIBEXEC=$BIN "$BIN/dfsd" -d -f "$(ctl conf "$n")" "$@" >"$CLUSTER/report.$n"
}
entry() { sed -n 's/^state: term [0-9]*, entry \([0-9]*\),.*/\1/p' "$CLUSTER/report.$1"; }
restart() { if ! ctl start "$1" || ! ctl wait "$1"; then fail "node $1: not current"; fi; }
# flip N TEXT: one bit where the log has that text first.
flip() {
	python3 -B "$TOP/regress/cluster/programs/salvage_flip.py" "$(db "$1")/wal" "$2" ||
	    fail "$2: not in the log of node $1"
}
make_file() { put "$CLUSTER/$1" "$(mnt 2)/$2" || fail "write $2"; }

random_file "$CLUSTER/large" 3000
echo small >"$CLUSTER/small"
mkdir "$(mnt 2)/d" || fail "mkdir"
for n in $(count_to 5); do
	make_file large "d/large.$n"
	make_file small "d/small.$n"
done
must_trees_equal .
salvage 1 -s && fail "salvages a node that runs"
ctl stop 3 || fail "stop"
make_file small d/middle-entry
make_file large d/last
tree_sum "$(mnt 2)/d" >"$CLUSTER/want" || fail "sum"
ctl kill 1 2 || fail "kill"

# Node 1 loses what is behind the damage, node 3 was down, and node 2 has it all.
flip 1 middle-entry
dd if=/dev/zero of="$(db 2)/meta/data.mdb" bs=4096 count=2 conv=notrunc 2>/dev/null
rm -r "$(db 3)/wal" || fail "rm"
ctl start 1 2 3 || fail "start"
for n in $NODE_LIST; do
	must_within "$LIMIT" grep -q "log or metadata are lost" "$(ctl log "$n")"
done
echo test | dfsctl 2 recover 2>&1 | grep -q Salvage || fail "recover gives no hint"

ctl stop 1 2 3 || fail "stop"
for n in $NODE_LIST; do
	salvage "$n" -s || fail "node $n: no report"
	cat "$CLUSTER/report.$n"
done
for n in 1 3; do
	[ "$(entry 2)" -gt "$(entry $n)" ] || fail "node $n seems to be newer"
done
grep -q "^/d/last: creation lost" "$CLUSTER/report.1" || fail "the loss is not listed"
grep -q "^log: missing" "$CLUSTER/report.3" || fail "the missing log is not reported"
salvage 2 -S other && fail "salvages another cluster"
salvage 2 -S test || fail "salvage"
for part in wal.bad meta.bad; do
	[ -d "$(db 2)/$part.damaged.1" ] || fail "$part is not kept"
done
restart 2
tree_sum "$(mnt 2)/d" | diff "$CLUSTER/want" - || fail "another tree"
make_file large salvaged
dfsctl 2 verify || fail "see above"

# One node without peers.
ctl stop 2 || fail "stop"
flip 2 salvaged
restart 2
cmp "$CLUSTER/large" "$(mnt 2)/salvaged" || fail "after a flipped bit"
make_file large unnamed
dfsctl 2 get /unnamed >/dev/null || fail "get"
ctl kill 2 || fail "kill"
rm -r "$(db 2)/wal" || fail "rm"
ctl start 2 2>/dev/null
must_within "$LIMIT" grep -q "Raft log is missing: see" "$(ctl log 2)"
must_within "$LIMIT" salvage 2 -S test
cat "$CLUSTER/report.2"
restart 2
# It has its name if a checkpoint came before the kill.
cat "$(mnt 2)"/lost+found/* "$(mnt 2)/unnamed" 2>/dev/null | cmp "$CLUSTER/large" - ||
    fail "data without a name is lost"

# The old nodes are refused, and join with empty data directories.
ctl start 1 || fail "start"
is_refused() { dfsctl 1 status | grep "^alarm: removed from the cluster"; }
must_within "$LIMIT" is_refused
ctl stop 1 || fail "stop"
rm -r "$(db 1)" || fail "rm"
ctl start 1 || fail "start"
dfsctl 1 join "$(dfsctl 2 token)" || fail "join"
NODE_LIST="1 2"
must_trees_equal .
dfsctl 1 verify || fail "see above"
if grep -i 'panicked\|diverged from this node\|wrong checksum in' "$CLUSTER"/n[12]/log; then
	fail "see above"
fi
