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

# joinkills.sh: kill -9 of any node at any moment while one joins, fills, is promoted and
# leaves.  It always ends well, and nobody has to help.
#
#	ROUNDS=number	nodes that join (4)
#	SEED=number	of the moments

. "$(dirname "$0")/../lib.sh"
cluster_up 4 -f 3
ROUNDS=${ROUNDS:-4}
SEED=${SEED:-1}
echo "SEED=$SEED"

# random N: sets DRAWN, from 0 on.
random() {
	SEED=$(((SEED * 1103515245 + 12345) % 2147483648))
	DRAWN=$((SEED / 65536 % $1))
}
# At some moment within the next seconds.
kill_any() {
	random 2500
	sleep "$(awk -v ms="$DRAWN" 'BEGIN { print ms / 1000 }')"
	random 4
	kill_n=$((DRAWN + 1))
	ctl kill "$kill_n" && ctl start "$kill_n" || fail "node $kill_n"
}
# Whoever has heard nothing of its token yet needs another one.
is_in() {
	dfsctl 4 status >"$CLUSTER/out" 2>/dev/null && ! grep -q " learner" "$CLUSTER/out" &&
	    return
	if grep -q "in no cluster" "$CLUSTER/out"; then
		token=$(dfsctl 1 token 2>/dev/null) &&
		    timeout 10 "$BIN/dfsctl" -s "$CLUSTER/n4/dfsd.sock" join "$token"
	fi
	return 1
}
addr=$(ctl addr 4)
has_left() {
	dfsctl 1 status >"$CLUSTER/out" && ! grep -q " $addr[: ]" "$CLUSTER/out"
}
is_removed() {
	has_left && return
	number=$(grep " $addr[: ]" "$CLUSTER/out" | tr -d '*' |
	    awk '{ print $1; exit }')
	[ -z "$number" ] || dfsctl 1 remove "$number"
	return 1
}

random_file "$CLUSTER/data" 2000
mkdir "$(mnt 1)/d" || fail "mkdir"
for n in $(count_to 60); do
	put "$CLUSTER/data" "$(mnt 1)/d/$n" || fail "write"
done
for round in $(count_to "$ROUNDS"); do
	rm -rf "$CLUSTER/n4/db"
	ctl start 4 || fail "start"
	must_within "$LIMIT" dfsctl 1 status
	is_in &
	joins=$!
	kill_any
	wait $joins
	must_within $((3 * LIMIT)) is_in
	NODE_LIST="1 2 3 4"
	must_within "$LIMIT" all_current
	echo "$round" >"$(mnt 2)/round" || fail "write"
	must_trees_equal .
	if [ $((round % 2)) -eq 0 ]; then
		timeout 30 "$BIN/dfsctl" -s "$CLUSTER/n4/dfsd.sock" leave >/dev/null 2>&1 &
		joins=$!
		kill_any
		wait $joins
	fi
	NODE_LIST="1 2 3"
	ctl kill 4 || fail "kill"
	must_within "$LIMIT" all_current
	must_within $((3 * LIMIT)) is_removed
done
dfsctl 2 verify || fail "see above"
if grep -i 'panicked\|diverged from this node' "$CLUSTER"/n*/log; then
	fail "see above"
fi
