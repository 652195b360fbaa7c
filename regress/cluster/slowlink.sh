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

# slowlink.sh: each node has a link of MBIT megabits a second.  A copy of SIZE megabytes
# succeeds on the leader and on a follower; each write is logged once, and no node loses
# its quorum.  With TOGETHER=yes all nodes then copy at once.

# shellcheck source=regress/lib.sh
. "$(dirname "$0")/../lib.sh"
MBIT=${MBIT:-8}
SIZE=${SIZE:-4}
cluster_up 3 -g 'reserve 64M'
grep -q '^net=netns' "$CLUSTER/cluster" || skip "no network namespaces"
# On a shared disk the nodes would log each change of its free space.
disks_up 2048 2048 2048
# shellcheck disable=SC2086
ctl slow "$MBIT" $NODE_LIST || skip "no tbf queueing discipline"
random_file "$CLUSTER/data" $((SIZE * 1024))
term() { dfsctl 1 -j status | sed 's/.*"term":\([0-9]*\).*/\1/'; }
received() { ctl exec "$1" cat /proc/net/dev | awk '$1 == "eth0:" { print $2 }'; }

# copies NODE...: at the same time, in writes of 128 KiB.
copies() {
	lead=$(leader) began=$(term) start=$(now_ms) pids=
	entries=$(counted "$lead" last)
	# This one is sent every payload that is logged, but for its own.
	idle=$(others "$lead" "$1" | head -n 1)
	bytes=$(received "$idle")
	for n in "$@"; do
		dd if="$CLUSTER/data" of="$(mnt "$n")/copy.$n.$#" bs=128k conv=fsync status=none &
		pids="$pids $!"
	done
	for pid in $pids; do
		wait "$pid" || fail "copy on node $*"
	done
	entries=$(($(counted "$lead" last) - entries))
	writes=$(($# * SIZE * 8)) took=$(($(now_ms) - start))
	for m in $NODE_LIST; do
		must_within "$LIMIT" cmp "$CLUSTER/data" "$(mnt "$m")/copy.$1.$#"
	done
	percent=$((($(received "$idle") - bytes) * 100 / ($# * SIZE << 20)))
	echo "leader $lead, copy on node $*: $took ms, $writes writes, $entries entries," \
	    "$percent% of the bytes sent to node $idle"
	! grep '^no quorum' "$CLUSTER"/n*/log || fail "the quorum was lost"
	# A new leader is sent all pending writes again.
	[ "$(term)" = "$began" ] || return 1
	# Other entries make the file, and let the nodes free their logs.
	[ "$entries" -le $((writes + writes / 20 + 12 * $#)) ] || fail "writes were logged again"
	[ "$percent" -le 115 ] || fail "writes were sent again"
}
on_leader() { copies "$(leader)"; }
on_follower() { copies "$(others "$(leader)" | head -n 1)"; }

# Little is acknowledged before it is sent.  cat ends when dd has begun its last write.
sent() { ctl exec "$1" cat /proc/net/dev | awk '$1 == "eth0:" { print $10 }'; }
node=$(others "$(leader)" | head -n 1)
before=$(sent "$node")
{ cat "$CLUSTER/data" && sent "$node" >"$CLUSTER/sent"; } |
    dd of="$(mnt "$node")/paced" bs=128k iflag=fullblock conv=fsync status=none || fail "copy"
unsent=$(((SIZE << 20) + before - $(cat "$CLUSTER/sent")))
echo "$unsent bytes were acknowledged and not sent"
[ "$unsent" -le $(((3 << 20) + (MBIT << 15))) ] || fail "the writer was not slowed"
must_trees_equal .

thrice on_leader
thrice on_follower
# shellcheck disable=SC2086
[ "${TOGETHER:-no}" = no ] || thrice copies $NODE_LIST
