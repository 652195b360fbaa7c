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

# needed.sh: a majority serves although it needs a voter that cannot lead or vote at first:
# one that is resyncing and has the longest log, and one that still hears a leader which
# has lost all other followers.

# shellcheck source=regress/lib.sh
. "$(dirname "$0")/../lib.sh"
cluster_up 5
grep -q '^net=netns' "$CLUSTER/cluster" || skip "no network namespaces"
random_file "$CLUSTER/data" 64
serves() {
	start=$(now_ms)
	must_within "$LIMIT" put "$CLUSTER/data" "$(mnt "$1")/$2"
	echo "$2: service after $(($(now_ms) - start)) ms"
}

# Only nodes 1, 2 and 3 get the file, and then only 3, 4 and 5 run.
must_within "$LIMIT" dfsctl 1 transfer 1
ctl stop 4 5 || fail "stop"
put "$CLUSTER/data" "$(mnt 1)/missed" || fail "write"
ctl kill 1 2 3 || fail "kill"
echo begun >"$CLUSTER/n3/db/resync"
ctl start 3 4 5 || fail "start"
serves 4 resyncing
cmp "$CLUSTER/data" "$(mnt 4)/missed" || fail "the log of node 3 was lost"

# Node 2 stays down, and the leader reaches only node 3.
{ ctl start 1 && ctl wait 1; } || fail "node 1: not current"
must_within "$LIMIT" dfsctl 1 transfer 1
for n in 4 5; do
	{ ctl exec 1 iptables -w -A INPUT -s "$(ctl addr $n)" -j DROP &&
	    ctl exec $n iptables -w -A INPUT -s "$(ctl addr 1)" -j DROP; } || fail "iptables"
done
serves 4 captive
ctl heal || fail "heal"
serves 1 healed
