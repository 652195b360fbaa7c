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

# conform.sh [option ...]: runs regress/conform on three nodes, once for each round-trip time
# in DELAYS.  With 40 ms, races are frequent.  The options go to the program; without any,
# a short selection runs.
# On OpenBSD this needs neither python3 nor perl.  URING=yes calls through io_uring.

# shellcheck source=regress/lib.sh
. "$(dirname "$0")/../lib.sh"
[ -x "$BIN/conform" ] || fail "$BIN/conform: not built"
[ "${URING-}" != yes ] || [ "$(uname -s)" = Linux ] || skip "io_uring needs Linux"
cluster_up 3 -l -o "grpid yes"
[ "${URING-}" != yes ] ||
    cc -Wall -Wextra -shared -fPIC -pthread -o "$CLUSTER/uring.so" "$TOP/regress/cluster/lib/uring.c" ||
    fail "uring.c: cannot be compiled"

relay=
stop_relay() {
	[ -z "$relay" ] || { kill "$relay" && wait "$relay"; } 2>/dev/null
	relay=
}
leave() {
	leave_rc=$?
	stop_relay
	(exit "$leave_rc")
	cluster_down
}
trap leave EXIT

# set_delay MS: each node listens on the next port, and the relay takes the one that its peers
# know.  "ctl far" would need Linux and python3, and more processor time.
set_delay() {
	stop_relay
	ctl stop 1 2 3 || fail "stop"
	port=$(sed -n 's/^port=//p' "$CLUSTER/cluster")
	for n in 1 2 3; do
		conf=$(ctl conf "$n") address=$(ctl addr "$n")
		moved=$(sed "/^listen on /s/[0-9]*\$/$((port + 1))/" "$conf") || exit 1
		echo "$moved" >"$conf"
		set -- "$@" "$address:$port" "$address:$((port + 1))"
	done
	: >"$CLUSTER/relay"
	"$BIN/conform" relay "$@" >"$CLUSTER/relay" &
	relay=$!
	must_within "$LIMIT" grep -q ready "$CLUSTER/relay"
	{ ctl start 1 2 3 && ctl wait 1 2 3; } || fail "$1 ms: not current"
}

conform() {
	set -- "$BIN/conform" -g -t $((2 * LIMIT)) -e "sh '$TOP/regress/cluster/conform.hook'" "$@" \
	    "$(mnt 1)" "$(mnt 2)" "$(mnt 3)"
	[ "${URING-}" != yes ] ||
	    set -- env LD_PRELOAD="$CLUSTER/uring.so" URING_COUNTS="$CLUSTER/uring.counts" "$@"
	"$@"
}

# check_uring OPTION_COUNT: every kind of request has succeeded in a ring.  Options may select
# checks that need only some kinds.
check_uring() {
	awk -v options="$1" '{ count[$1] += $2 } END {
		for (kind in count) {
			print "io_uring:", kind, count[kind]
			if (!count[kind] && !options)
				unused = 1
		}
		exit unused || !count["OPENAT"]
	}' "$CLUSTER/uring.counts"
}

# Rare readers mostly wait.  Busy ones run singly, or each would revoke the others' leases.
quick_near() {
	conform -r 1 -n 5 -j 10 -c /rare
	rare_rc=$?
	conform -r 1 -n 10 -c /busy -c dotdot-300 -c outage -c groups -c snapshot &&
	    return $rare_rc
}

# The remaining checks, and the busy ones again, which now revoke each other's leases.
quick_far() {
	conform -r 1 -n 6 -j 12 -x /rare -x dotdot-300 -x dotdot-60 -x outage -x groups -x snapshot
}

failed=
for delay in $(echo "${DELAYS:-0 40}" | tr ' ' '\n' | sort -n); do
	[ "$delay" -eq 0 ] || set_delay "$delay"
	echo "round-trip time $delay ms; node $(leader) leads"
	if [ $# -gt 0 ]; then
		conform "$@"
	elif [ "$delay" -eq 0 ]; then
		quick_near
	else
		quick_far
	fi || failed="$failed $delay"
done
[ -z "$failed" ] || fail "with round-trip times of$failed ms"
[ "${URING-}" != yes ] || check_uring $# || fail "calls have bypassed io_uring"
