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

# sentonce.sh: the bytes that a node writes are not sent back to it; and one that is killed
# and has them no more is sent them all the same.

. "$(dirname "$0")/../lib.sh"
[ "$(uname -s)" = Linux ] || skip "needs network namespaces"
cluster_up 3
grep -q '^net=netns' "$CLUSTER/cluster" || skip "no network namespaces"

received() { ctl exec "$1" cat /proc/net/dev | awk '$1 == "eth0:" { print $2 }'; }
fill() { dd if=/dev/urandom of="$1" bs=1M count="$2" conv=fsync 2>/dev/null; }

# not_sent_back FUNCTION: it writes 48 MiB on a follower.  Returns 1 after an election, because a
# new leader sends whole entries.
not_sent_back() {
	lead=$(leader)
	node=$(others "$lead" | head -n 1)
	begun=$(received "$node")
	"$1" || fail "$1"
	got=$(($(received "$node") - begun))
	is_leader "$lead" || return 1
	echo "$1: of 48 MiB the writer was sent $((got >> 20)) back"
	[ "$got" -lt $((12 << 20)) ] || fail "it was sent $got bytes"
}

large_file() { fill "$(mnt "$node")/large" 48; }
thrice not_sent_back large_file

# Small files as well, many of which are in one entry.
small_files() {
	small=$(mnt "$node")/small$TRY
	mkdir "$small" && split -b 16k "$(mnt "$node")/large" "$small/" && sync -f "$small"
}
thrice not_sent_back small_files

# Each time in another place of what is on its way.
for round in 1 2 3 4; do
	fill "$(mnt "$node")/cut$round" 4000 2>/dev/null &
	writer=$!
	is_long() { [ "$(stat -c %s "$(mnt "$lead")/cut$round")" -gt $((round << 23)) ]; }
	must_within "$LIMIT" is_long
	ctl kill "$node" || fail "kill"
	kill "$writer" 2>/dev/null
	wait "$writer"
	{ ctl start "$node" && ctl wait "$node"; } || fail "not current"
	fill "$(mnt "$node")/after$round" 4 || fail "write"
	for other in $NODE_LIST; do
		must_within "$LIMIT" cmp "$(mnt "$node")/after$round" "$(mnt "$other")/after$round"
	done
	rm "$(mnt "$node")/cut$round" || fail "remove"
done
dfsctl 1 verify || fail "see above"
