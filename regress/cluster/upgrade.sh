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

# upgrade.sh: a cluster of the last release gets this one node by node, while somebody
# writes; one goes back to the last, and nobody can when all have had this one.

. "$(dirname "$0")/../lib.sh"
OLD=${OLD:-$TOP/target/before}
[ -x "$OLD/dfsd" ] || skip "the last release is not built: sh regress/before"

# change N RELEASE: the node is stopped, and goes on with that one.
change() {
	with "$2" ctl stop "$1" && with "$2" ctl start "$1" &&
	    with "$2" ctl wait "$1" || fail "node $1: $2"
}
says() { grep -q "$2" "$CLUSTER/n$1/log"; }

with old cluster_up 3
random_file "$CLUSTER/data" 300
mkdir "$(mnt 1)/d" || fail "mkdir"
for n in $(count_to 50); do
	put "$CLUSTER/data" "$(mnt 1)/d/$n" || fail "write"
done
writer busy "$(mnt 1)"
change 2 new
writer_goes_on busy 20
# Of that as well the last release must understand the log.
dd if=/dev/urandom bs=1M count=4 2>/dev/null >>"$(mnt 2)/large" || fail "append"
grep -q "^format 11\$" "$CLUSTER/n2/db/identity" || fail "node 2 cannot go back"
change 2 old
writer_goes_on busy 20
change 2 new
change 3 new
writer_goes_on busy 20
dfsctl 2 status | grep -q "version 14 of 15" || fail "$(dfsctl 2 status)"
writers_stop
writer_no_error busy
echo "longest gap of the writer: $(writer_gap busy) ms"
change 1 new
# Killed while all learn of that.
ctl kill 1 2 3 && ctl start 1 2 3 && ctl wait 1 2 3 || fail "not current"
for n in $NODE_LIST; do
	must_within "$LIMIT" grep -q "^format 12\$" "$CLUSTER/n$n/db/identity"
done
must_trees_equal .
writer_kept busy "$(mnt 3)" || fail "see above"
dfsctl 1 verify || fail "see above"
if grep -i 'panicked\|another tree' "$CLUSTER"/n*/log; then
	fail "see above"
fi

ctl stop 3 || fail "stop"
with old ctl start 3 2>/dev/null && fail "the last release takes the directory"
says 3 "format 12, need format 11" || fail "$(tail -n 3 "$CLUSTER/n3/log")"
ctl start 3 && ctl wait 3 || fail "not current"

# From now on nobody needs the peers in dfsd.conf.
for n in $NODE_LIST; do
	ctl stop "$n" || fail "stop"
	awk '/^peer/ { skip = 1 } /^node/ || skip { if (/^}/) skip = 0; next } { print }' \
	    "$CLUSTER/n$n/conf" >"$CLUSTER/conf" &&
	    cat "$CLUSTER/conf" >"$CLUSTER/n$n/conf" && rm "$CLUSTER/n$n/dfsd.key" &&
	    ctl start "$n" && ctl wait "$n" || fail "node $n without peers"
done
must_trees_equal .
