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

# damage.sh: a disk has lost the log of a node, its database, or all: while the node
# took the tree of others, when it was just healed, and while a node leads that dfsd.conf
# does not name.  It comes back by itself, but for the one with nothing.

. "$(dirname "$0")/../lib.sh"
cluster_up 4 -f 3 -g 'log limit 256M'

ctl start 4 && dfsctl 4 join "$(dfsctl 1 token)" || fail "join"
votes() { dfsctl "$1" status | grep -q "^[* ] *$2 .* up\$"; }
must_within "$LIMIT" votes 1 4
leads() { is_leader 4 || { dfsctl 4 transfer 4; false; }; }
says() { grep -q "$2" "$CLUSTER/n$1/log"; }
has() { [ -e "$CLUSTER/n$1/db/$2" ]; }
# back N: it starts, and is a voter like any other in the end.
back() {
	must_within "$LIMIT" leads
	ctl start "$1" && ctl wait "$1" || fail "node $1: not current"
	must_within "$LIMIT" votes 4 "$1"
	echo "$1" >"$(mnt "$1")/back.$1" || fail "node $1: write"
}

random_file "$CLUSTER/data" 3000
for n in $(count_to 30); do
	put "$CLUSTER/data" "$(mnt 1)/large.$n" || fail "write"
done
must_trees_equal .

# --- the log
ctl kill 1 || fail "kill"
rm -rf "$CLUSTER"/n1/db/wal/* || fail "rm"
back 1
says 1 "are lost: waiting to rejoin" || fail "node 1: has not seen it"

# --- all that it had
ctl kill 2 || fail "kill"
rm -rf "$CLUSTER/n2/db" && mkdir -m 700 "$CLUSTER/n2/db" &&
    chown _dfsd:_dfsd "$CLUSTER/n2/db" || fail "an empty directory"
must_within "$LIMIT" dfsctl 1 replace 2
back 2

# --- the log, while it takes the tree: it has voted before
ctl stop 3 || fail "stop"
echo begun >"$CLUSTER/n3/db/resync" && rm -rf "$CLUSTER"/n3/db/wal/* || fail "rm"
back 3
says 3 "Raft log is missing" || fail "node 3: votes, and has forgotten for whom it did"

# --- the database, when the log has no longer all that was in it
first() { dfsctl "$1" show log | awk 'NR == 2 { print $1 }'; }
random_file "$CLUSTER/large" 30000
until [ "$(first 1)" -gt 1 ]; do
	put "$CLUSTER/large" "$(mnt 1)/large" || fail "write"
done
ctl stop 1 || fail "stop"
rm "$CLUSTER/n1/db/meta/data.mdb" || fail "rm"
back 1
says 1 "older than the log" || fail "node 1: has not seen it"

# --- the same again, killed before there was a new one
ctl stop 1 || fail "stop"
db=$CLUSTER/n1/db
sed -n 's/^store //p' "$db/identity" >"$db/forgot" && echo begun >"$db/resync" &&
    mv "$db/meta" "$db/meta.bad" || fail "mv"
back 1
for part in forgot meta.bad wal.bad; do
	ctl stop 1 && ctl start 1 && ctl wait 1 || fail "start"
	has 1 "$part" && fail "$part is left"
done
dfsctl 1 verify || fail "see above"
must_trees_equal .
if grep -i 'panicked\|diverged from this node' "$CLUSTER"/n*/log; then
	fail "see above"
fi
