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

# cloned.sh: a copy of a node's data directory runs on another machine.  The node goes on,
# and its copy ends for good.

. "$(dirname "$0")/../lib.sh"
cluster_up 4 -f 3
grep -q '^net=netns' "$CLUSTER/cluster" || skip "no network namespaces"

ctl stop 3 || fail "stop"
mkdir -p "$CLUSTER/n4" && cp -Rp "$CLUSTER/n3/db" "$CLUSTER/n4/db" || fail "copy"
cp "$CLUSTER/n3/dfsd.key" "$CLUSTER/n4/" || fail "copy"
own=$(ctl addr 4)
sed -e "/^listen/s/ on [^ ]*/ on $own/" -e "s,$CLUSTER/n3/,$CLUSTER/n4/," \
    "$CLUSTER/n3/conf" >"$CLUSTER/n4/conf" || fail "conf"
ctl start 3 && ctl wait 3 || fail "not current"

writer busy "$(mnt 3)"
# It is killed before it has come to anything, or has noted it.
for moment in 0.1 0.4 0.8; do
	ctl start 4
	sleep "$moment"
	ctl kill 4 || fail "kill"
done
ctl start 4
says() { grep -q "$1" "$CLUSTER/n4/log"; }
has_ended() { [ -z "$(ctl pids 4)" ]; }
must_within "$LIMIT" says "data directory: clone of a running node"
must_within "$LIMIT" has_ended
writer_goes_on busy 50

# Not even when the node is away.
ctl kill 3 || fail "kill"
writers_stop
ctl start 4 && fail "the copy takes the place of its node"
says "n4/db: clone of a running node" || fail "$(tail "$CLUSTER/n4/log")"
ctl start 3 && ctl wait 3 || fail "not current"
NODE_LIST="1 2 3"
writer_kept busy "$(mnt 1)" || fail "see above"
must_trees_equal .
