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

# expelled.sh: two nodes are taken for lost, the third recovers, and the two return.  They
# stop serving as soon as they hear it, also after a restart when they no longer do.  If
# the recovery was a mistake, one of them can recover in turn.

# shellcheck source=regress/lib.sh
. "$(dirname "$0")/../lib.sh"
cluster_up 3 -o "timeout 3"

recover() { echo demo | dfsctl "$1" recover; }
has_alarm() { dfsctl "$1" status | grep "^alarm: removed from the cluster"; }
can_write() { put "$CLUSTER/data" "$(mnt "$1")/$2"; }
# Whether the mount is there, and raftd is back since the node last started or stopped serving.
is_mounted() {
	awk '/^--- start|stopping service/ { is = 0 } /^ready$/ { is = 1 }
	    /^--- start/ { up = 0 } /: serving$/ { up = 1 }
	    END { exit !(is && up) }' "$(ctl log "$1")"
}
have_stopped() {
	for n in 1 2; do
		must_within "$LIMIT" has_alarm $n
	done
	for n in 1 2; do
		must_within "$LIMIT" is_mounted $n
		can_write $n "$1" && fail "$1: node $n accepts a write"
		dfsctl $n status >/dev/null && fail "$1: node $n calls itself current"
	done
}

random_file "$CLUSTER/data" 10
can_write 1 before || fail "write"
must_trees_equal .
ctl kill 1 2 || fail "kill"
must_within "$LIMIT" recover 3
must_within "$LIMIT" can_write 3 recovered

ctl start 1 2 || fail "start"
have_stopped heard
can_write 3 beside || fail "the recovered node has stopped"
ctl stop 3 || fail "stop"
ctl kill 1 2 || fail "kill"
ctl start 1 2 || fail "start"
have_stopped restarted

must_within "$LIMIT" recover 1
must_within "$LIMIT" can_write 1 again
cmp "$CLUSTER/data" "$(mnt 1)/before" || fail "data lost"
if has_alarm 1; then
	fail "the alarm stays"
fi
