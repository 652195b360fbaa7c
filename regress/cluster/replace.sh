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

# replace.sh: a node whose data directory is lost comes back with an empty one after
# dfsctl replace, while the others write, and counts again; the old one does not.

. "$(dirname "$0")/../lib.sh"
cluster_up 3

lead=$(leader)
set -- $(others "$lead")
here=$1 lost=$2
says() { grep -q "$2" "$CLUSTER/n$1/log"; }
votes() { dfsctl "$lead" status | grep -q "^[* ] *$lost .* up\$"; }
empty() {
	mkdir "$CLUSTER/n$lost/db" && chown _dfsd:_dfsd "$CLUSTER/n$lost/db" &&
	    chmod 700 "$CLUSTER/n$lost/db"
}
refused() {
	dfsctl "$here" replace "$1" 2>"$CLUSTER/says" && fail "replace $1"
	grep -q "$2\$" "$CLUSTER/says" || fail "replace $1: $(cat "$CLUSTER/says")"
}

random_file "$CLUSTER/data" 3000
mkdir "$(mnt "$here")/d" || fail "mkdir"
for n in $(count_to 50); do
	put "$CLUSTER/data" "$(mnt "$here")/d/$n" || fail "write"
	echo "$n" >"$(mnt "$here")/d/small.$n" || fail "write"
done
must_trees_equal .
refused 7 "no such node"
refused "$lost" "the node is up: .*"
refused "$here" "the node is up: .*"

writer busy "$(mnt "$here")"
ctl kill "$lost" || fail "kill"
mv "$CLUSTER/n$lost/db" "$CLUSTER/old" && empty || fail "an empty directory"
ctl start "$lost" || fail "start"
must_within "$LIMIT" says "$lost" "this node's data directory has changed"
must_within "$LIMIT" dfsctl "$here" replace "$lost"
ctl wait "$lost" || fail "not current"
must_within "$LIMIT" votes
writer_goes_on busy 20
writers_stop
writer_no_error busy
echo "longest gap of the writer: $(writer_gap busy) ms"
must_trees_equal .
dfsctl "$here" verify || fail "see above"

# Its vote counts, before and after a start of all.
ctl kill "$lead" || fail "kill"
must_within "$LIMIT" put "$CLUSTER/data" "$(mnt "$lost")/again"
ctl stop "$here" "$lost" || fail "stop"
ctl start $NODE_LIST && ctl wait $NODE_LIST || fail "not current"
must_trees_equal .

ctl stop "$lost" || fail "stop"
mv "$CLUSTER/n$lost/db" "$CLUSTER/new" && mv "$CLUSTER/old" "$CLUSTER/n$lost/db" ||
    fail "the old directory"
ctl start "$lost" || fail "start"
must_within "$LIMIT" says "$here" "its data directory was retired"
dfsctl "$lost" status >/dev/null && fail "current with the old directory"
ctl stop "$lost" || fail "stop"
rm -rf "$CLUSTER/n$lost/db" && mv "$CLUSTER/new" "$CLUSTER/n$lost/db" || fail "mv"
ctl start "$lost" && ctl wait "$lost" || fail "not current"
must_trees_equal .

# Lost once more, and the leader dies while it joins.
ctl kill "$lost" || fail "kill"
rm -rf "$CLUSTER/n$lost/db" && empty || fail "an empty directory"
must_within "$LIMIT" dfsctl "$here" replace "$lost"
now=$(leader)
ctl start "$lost" && ctl kill "$now" && ctl start "$now" || fail "start"
ctl wait $NODE_LIST || fail "not current"
lead=$here
must_within "$LIMIT" votes
must_trees_equal .
if grep -i 'panicked\|diverged from this node' "$CLUSTER"/n*/log; then
	fail "see above"
fi
