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

# upgrade.sh [option]: a cluster of the last release is upgraded node by node, under
# writers.  One node goes back, which none can once all have been upgraded.  It runs first
# with each release's default mode ("ahead yes" beside "ahead no"), then with "ahead yes".

# shellcheck source=regress/lib.sh
. "$(dirname "$0")/../lib.sh"
OLD=${OLD:-$TOP/target/before}
[ -x "$OLD/dfsd" ] || skip "the last release is not built: sh regress/before"

if [ $# -eq 0 ]; then
	sh "$0" "" || exit
	exec sh "$0" "ahead yes"
fi
export OPTIONS="$1"

# Of the last release.
OLD_FORMAT=12 OLD_VERSION=15
FORMAT=$(sed -n 's/^pub const FORMAT: u32 = \(.*\);$/\1/p' "$TOP/raftd/src/store/datadir/identity.rs")
VERSION=$(sed -n 's/^pub const VERSIONS: .*\.\.=\(.*\);$/\1/p' "$TOP/raftd/src/peer/handshake.rs")

# change N RELEASE: the node is stopped, and goes on with that one.
change() {
	for command in stop start wait; do
		with "$2" ctl $command "$1" || fail "node $1: $2: $command"
	done
}
says() { grep -q "$2" "$CLUSTER/n$1/log"; }
has_format() { grep -qx "format $2" "$CLUSTER/n$1/db/identity"; }
has_version() { dfsctl "$1" -j status | grep -q "\"version\":$2,\"newest_version\":$3,"; }

# is_seen FROM TO NAME: what one node has closed in a new directory, the other one opens.
is_seen() {
	maker "$1" "$3" unsynced
	kill "$MAKER" && wait "$MAKER" 2>/dev/null
	maker_kept "$2" "$3" closed || fail "$3: node $2 misses files of node $1"
}

# mixed LEADER RELEASE: old node 1 and new node 2 work together under that leader.
mixed() {
	thrice with "$2" dfsctl "$1" transfer "$1"
	before=$(with old answered 1)
	is_seen 1 2 "old$1"
	[ "$(with old answered 1)" -gt "$before" ] || fail "node 1 had no delegation"
	is_seen 2 1 "new$1"
	writer "old$1" "$(mnt 1)/shared"
	writer "new$1" "$(mnt 2)/shared"
	dd if=/dev/urandom bs=1M count=4 2>/dev/null >>"$(mnt "$1")/large" || fail "append"
	writer_goes_on "old$1" 20
	writer_goes_on "new$1" 20
	writers_stop
	for name in "old$1" "new$1"; do
		writer_no_error "$name"
		writer_kept "$name" "$(mnt 3)/shared" || fail "see above"
	done
	with "$2" dfsctl "$1" verify || fail "see above"
}

# joins N RELEASE MEMBER RELEASE: a token of one release is good in the other.
joins() {
	with "$2" ctl start "$1" || fail "start"
	with "$2" dfsctl "$1" join -l "$(with "$4" dfsctl "$3" token)" || fail "join"
	with "$2" ctl wait "$1" || fail "node $1: not current"
	cmp "$(mnt "$1")/large" "$(mnt "$3")/large" || fail "node $1: large"
	with "$2" dfsctl "$1" leave || fail "leave"
}

with old cluster_up 5 -f 3
NODE_LIST="1 2 3"
mkdir "$(mnt 1)/shared" || fail "mkdir"
must_within "$LIMIT" with old has_version 1 $OLD_VERSION $OLD_VERSION
writer busy "$(mnt 1)"
change 2 new
writer_goes_on busy 20
writers_stop
mixed 1 old
mixed 2 new
# The last release could not apply a transaction.
refused 2 "older release" put /refused /dev/null
refused 2 "older release" rm /large
dfsctl 2 get /large | cmp - "$(mnt 1)/large" || fail "get"
if [ -z "$OPTIONS" ]; then
	joins 4 new 1 old
	joins 5 old 2 new
fi

# The last release must understand the log that this one has written.
has_format 2 $OLD_FORMAT || fail "node 2 cannot go back"
writer rolling "$(mnt 1)"
ctl kill 2 || fail "kill"
change 2 old
writer_goes_on rolling 20
change 2 new
change 3 new
writer_goes_on rolling 20
has_version 2 $OLD_VERSION "$VERSION" || fail "$(dfsctl 2 status)"
writers_stop
echo "longest gap of the writer: $(writer_gap rolling) ms"

# The last old node dies with a delegation of the entire file system.
maker 1 last 2>/dev/null
ctl kill 1 || fail "kill"
kill "$MAKER" 2>/dev/null
change 1 new
# Killed while the cluster version rises.
ctl kill 1 2 3 && ctl start 1 2 3 && ctl wait 1 2 3 || fail "not current"
for n in $NODE_LIST; do
	must_within "$LIMIT" has_version "$n" "$VERSION" "$VERSION"
	must_within "$LIMIT" has_format "$n" "$FORMAT"
done
maker_kept 2 last || fail "see above"
is_seen 1 2 upgraded
dfsctl 2 put /accepted /dev/null || fail "put"
must_trees_equal shared
for name in busy rolling; do
	writer_no_error $name
	writer_kept $name "$(mnt 3)" || fail "see above"
done
dfsctl 1 verify || fail "see above"
if grep -i 'panicked\|another tree\|diverged from this node' "$CLUSTER"/n*/log; then
	fail "see above"
fi

if [ "$VERSION" -gt $OLD_VERSION ]; then
	ctl stop 3 || fail "stop"
	with old ctl start 3 2>/dev/null && fail "the last release takes the directory"
	says 3 "format $FORMAT, need format $OLD_FORMAT" || fail "$(tail -n 3 "$CLUSTER/n3/log")"
	ctl start 3 && ctl wait 3 || fail "not current"
fi
[ -z "$OPTIONS" ] || exit 0

# From now on nobody needs the peers in dfsd.conf.
for n in $NODE_LIST; do
	ctl stop "$n" || fail "stop"
	awk '/^peer/ { skip = 1 } /^node/ || skip { if (/^}/) skip = 0; next } { print }' \
	    "$CLUSTER/n$n/conf" >"$CLUSTER/conf" &&
	    cat "$CLUSTER/conf" >"$CLUSTER/n$n/conf" && rm "$CLUSTER/n$n/dfsd.key" &&
	    ctl start "$n" && ctl wait "$n" || fail "node $n without peers"
done
must_trees_equal shared
