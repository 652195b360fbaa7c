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

# bootalone.sh: after a start without peers, calls wait at first, and later fail at once.  On a node
# that has left or was removed, they fail at once from the start.

# shellcheck source=regress/lib.sh
. "$(dirname "$0")/../lib.sh"
# Longer than the 10 seconds after which the quorum counts as lost.
SHORT=12
cluster_up 3 -o "timeout $SHORT" -o "ahead no"
long=$CLUSTER/long patient=$CLUSTER/patient

has_no_quorum() { dfsctl 1 -j status | grep -q '"quorum":false'; }
is_waiting() { dfsctl 1 show requests | grep -q "^$1 "; }
# A node that has left can be current once more, if it starts before its removal is complete.
is_mounted() {
	dfsctl "$1" show mounts | grep -Eq "^$2 .* (starting|serving)$" && mount | grep -q " on $2 "
}

# all_end_within SECONDS DIRECTORY: too short for even one of the calls to reach its timeout.
all_end_within() {
	# shellcheck disable=SC2016
	timeout -s KILL "$1" sh -c 'df "$1"; stat "$1"
	    ! ls "$1" && ! cat "$1/file" && ! touch "$1/new" && ! mkdir "$1/new" &&
	    ! chmod 755 "$1"' sh "$2" >"$CLUSTER/out" 2>&1 ||
	    fail "$2: a call has waited or succeeded: $(cat "$CLUSTER/out")"
}

mount_more 1 "$long" "timeout 600"
mount_more 1 "$patient" "$(printf 'wait yes\n\ttimeout %s' "$SHORT")"
echo data >"$(mnt 1)/file" || fail "write"
leads() { dfsctl 1 transfer 2 && is_leader 2; }
must_within "$LIMIT" leads
ctl kill 1 2 3 || fail "kill"
ctl start 1 || fail "start"
for point in "$(mnt 1)" "$long" "$patient"; do
	must_within "$LIMIT" is_mounted 1 "$point"
done

# The first wait outlasts the loss of the quorum.
ls "$(mnt 1)" >/dev/null 2>&1 &
first=$!
must_within "$LIMIT" has_no_quorum
cat "$long/file" >"$CLUSTER/read" &
reader=$!
must_within "$LIMIT" is_waiting "$long"
wait "$first" && fail "ls without a quorum"

dfsctl 1 status | grep -e '^\*' -e 'follower of' && fail "status shows a leader that is down"
all_end_within $((SHORT - 1)) "$(mnt 1)"
ls "$patient" >/dev/null 2>&1 &
must_within "$LIMIT" is_waiting "$patient"

ctl start 2 3 || fail "start"
wait "$reader" || fail "the first wait has not ended with the quorum"
[ "$(cat "$CLUSTER/read")" = data ] || fail "wrong data"
ctl wait 1 2 3 || fail "not current"
must_within "$LIMIT" cat "$(mnt 1)/file"
wait

# Not even "wait yes" waits on a node that is no member.
for n in 1 3; do
	mount_more "$n" "$CLUSTER/endless$n" "$(printf 'wait yes\n\ttimeout %s' $((2 * LIMIT)))"
done
ctl stop 3 || fail "stop"
must_within "$LIMIT" dfsctl 2 remove 3
dfsctl 1 leave || fail "leave"
must_within "$LIMIT" has_no_parent 1
ctl start 1 3 || fail "start"
is_no_member() { dfsctl "$1" -j health | grep -q '"kind":"member"'; }
for n in 1 3; do
	must_within "$LIMIT" is_no_member "$n"
	must_within "$LIMIT" is_mounted "$n" "$CLUSTER/endless$n"
	all_end_within "$LIMIT" "$CLUSTER/endless$n"
done
