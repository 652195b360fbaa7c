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

# unagreed.sh: a program has made ten thousand files and synced none when its node is not
# heard of.  If that is for a moment nobody notices.  If it is for longer, and others go on,
# the program is told, and so is the log; what is lost is the end, and no more than a node
# may have answered ahead.

. "$(dirname "$0")/../lib.sh"
cluster_up 3 -o "ahead yes"
grep -q '^net=netns' "$CLUSTER/cluster" || skip "no network namespaces"
AHEAD_MAX=1024

raftd() { ctl pids "$node" | awk '$1 == "raftd"'; }
away() {
	case $1 in
	hangs)	ctl pause "$node" ;;
	cut)	ctl cut "$node" ;;
	esac || fail "$1"
}
back() {
	case $1 in
	hangs)	ctl resume "$node" ;;
	cut)	ctl heal ;;
	esac || fail "$1"
}

node=$(others "$(leader)" | head -n 1)
other=$(others "$node" | head -n 1)
before=$(raftd)
maker "$node" short unsynced
must_within $((2 * LIMIT)) maker_has short 10000
for how in hangs cut hangs cut; do
	away $how
	back $how
	maker_goes_on short
done
kill "$MAKER" || fail "the maker has ended"
wait "$MAKER"
[ "$(raftd)" = "$before" ] || fail "raftd has started anew"
maker_kept "$other" short closed || fail "see above"

losses() { grep -c "what was not synced is lost" "$(ctl log "$node")"; }
has_ended() { ! kill -0 "$MAKER"; }
is_over() { has_ended || maker_has "$1" $((closed + 2 * AHEAD_MAX)); }

# is_told HOW: not if it had nothing on its way at that moment.
is_told() {
	name=$1$TRY lost=$(losses)
	maker "$node" "$name" unsynced 2>"$CLUSTER/says"
	must_within "$LIMIT" maker_has "$name" $((2 * AHEAD_MAX))
	away "$1"
	must_within "$LIMIT" mkdir "$(mnt "$other")/$name/other"
	rmdir "$(mnt "$other")/$name/other" || fail "rmdir"
	closed=$(cat "$CLUSTER/$name.closed")
	back "$1"
	must_within "$LIMIT" is_over "$name"
	if kill "$MAKER" 2>/dev/null; then
		wait "$MAKER"
		maker_kept "$other" "$name" closed || fail "$1: lost, and nobody was told"
		return 1
	fi
	grep -qE "Input/output error|not connected|connection abort" "$CLUSTER/says" ||
	    fail "$1: $(cat "$CLUSTER/says")"
	[ "$(losses)" -gt "$lost" ] || fail "$1: the log does not say it"
	must_within "$LIMIT" put /dev/null "$(mnt "$node")/back"
	maker_kept "$other" "$name" || fail "see above"
	kept=$(ls "$(mnt "$other")/$name" | wc -l)
	echo "$1: $((closed + 1 - kept)) files are lost"
	[ $((closed + 1 - kept)) -le $AHEAD_MAX ] || fail "$1: too many"
}
thrice is_told hangs
thrice is_told cut
dfsctl "$other" verify || fail "see above"
