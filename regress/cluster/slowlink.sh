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
cluster_up 3
grep -q '^net=netns' "$CLUSTER/cluster" || skip "no network namespaces"
# shellcheck disable=SC2086
ctl slow "$MBIT" $NODE_LIST || skip "no tbf queueing discipline"
random_file "$CLUSTER/data" $((SIZE * 1024))
term() { dfsctl 1 -j status | sed 's/.*"term":\([0-9]*\).*/\1/'; }

# copies NODE...: at the same time, in writes of 128 KiB.
copies() {
	lead=$(leader) began=$(term) start=$(now_ms) pids=
	entries=$(counted "$lead" last)
	for n in "$@"; do
		dd if="$CLUSTER/data" of="$(mnt "$n")/copy.$n.$#" bs=128k conv=fsync status=none &
		pids="$pids $!"
	done
	for pid in $pids; do
		wait "$pid" || fail "copy on node $*"
	done
	entries=$(($(counted "$lead" last) - entries))
	writes=$(($# * SIZE * 8))
	echo "leader $lead, copy on node $*: $writes writes, $entries entries," \
	    "$(($(now_ms) - start)) ms"
	for m in $NODE_LIST; do
		must_within "$LIMIT" cmp "$CLUSTER/data" "$(mnt "$m")/copy.$1.$#"
	done
	! grep '^no quorum' "$CLUSTER"/n*/log || fail "the quorum was lost"
	# A new leader is sent all pending writes again.
	[ "$(term)" = "$began" ] || return 1
	# The others make the file, and report free space and what the log must keep.
	[ "$entries" -le $((writes + writes / 10 + 12 * $#)) ] || fail "writes were logged again"
}
on_leader() { copies "$(leader)"; }
on_follower() { copies "$(others "$(leader)" | head -n 1)"; }

thrice on_leader
thrice on_follower
# shellcheck disable=SC2086
[ "${TOGETHER:-no}" = no ] || thrice copies $NODE_LIST
