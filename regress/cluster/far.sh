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

# far.sh: the nodes are far from each other, all of them or one, as much as the
# ends of a continent or two.  There is a quorum, writers on all nodes go on when
# the leader is killed, and none sees an error.  So it is when the way changes,
# repeats and loses what goes over it.

. "$(dirname "$0")/../lib.sh"
cluster_up 3
grep -q '^net=netns' "$CLUSTER/cluster" || skip "no network namespaces"

# survives NAME VICTIM: writers on the other nodes.
survives() {
	survivors=$(others "$2")
	for n in $survivors; do
		mkdir "$(mnt "$n")/$1.$n" || fail "$1: mkdir on node $n"
		writer "$1.$n" "$(mnt "$n")/$1.$n"
	done
	for n in $survivors; do
		must_within "$LIMIT" writer_has "$1.$n" 10
	done
	ctl kill "$2" || fail "kill"
	for n in $survivors; do
		writer_goes_on "$1.$n" 10
	done
	writers_stop
	for n in $survivors; do
		writer_no_error "$1.$n"
		echo "$1: node $2 killed, writer on node $n:" \
		    "longest gap $(writer_gap "$1.$n") ms"
	done
	ctl start "$2" && ctl wait "$2" || fail "$1: node $2: not current again"
}

# shellcheck disable=SC2086
for ms in 40 150; do
	ctl far "$ms" $NODE_LIST || fail "far"
	ctl wait $NODE_LIST || fail "$ms ms: not current"
	survives "$ms" "$(leader)"
	ctl heal || fail "heal"
done

# Who is far from the others does not lead them.
far=$(leader)
ctl far 100 "$far" || fail "far"
must_within "$LIMIT" is_not_leader "$far"
# Nor is it handed the leadership, which for who writes most goes the same way.
stays_away() { ! dfsctl "$(leader)" transfer "$far" && is_not_leader "$far"; }
must_within "$LIMIT" stays_away
ctl heal || fail "heal"

# What remains of the near ones has its quorum with the far one.
ctl far 100 3 || fail "far"
# shellcheck disable=SC2086
ctl wait $NODE_LIST || fail "node 3 far: not current"
survives one 1

# The far node declines to lead, but must when only it has all of the log.
declines() { grep '\(declining\|accepting\) leadership' "$CLUSTER/n3/log" | tail -n 1 | grep -q declining; }
must_within "$LIMIT" declines
must_within "$LIMIT" dfsctl 2 transfer 2
ctl stop 1 || fail "stop"
random_file "$CLUSTER/data" 1
put "$CLUSTER/data" "$(mnt 2)/missed" || fail "write"
{ ctl kill 2 && ctl start 1 && ctl wait 1; } || fail "no leader beside the far node"
cmp "$CLUSTER/data" "$(mnt 1)/missed" || fail "the far node's log was lost"
{ ctl start 2 && ctl wait 2; } || fail "node 2: not current again"
ctl heal || fail "heal"

# Each damage ends a connection, for TLS sees it.
# shellcheck disable=SC2086
ctl bad 200 $NODE_LIST || fail "bad"
for n in $NODE_LIST; do
	mkdir "$(mnt "$n")/bad.$n" || fail "bad way: mkdir on node $n"
	writer "bad.$n" "$(mnt "$n")/bad.$n"
done
for n in $NODE_LIST; do
	must_within "$LIMIT" writer_has "bad.$n" 100
done
writers_stop
for n in $NODE_LIST; do
	writer_no_error "bad.$n"
done
ctl heal || fail "heal"
must_trees_equal .
