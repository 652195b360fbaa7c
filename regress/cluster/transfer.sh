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

# transfer.sh: the leader hands over when dfsctl transfer wants it, whichever node
# is asked, and no writer gets an error.  A node that is not there cannot have it.

. "$(dirname "$0")/../lib.sh"
cluster_up 3

for n in $NODE_LIST; do
	writer "$n" "$(mnt "$n")"
	must_within "$LIMIT" writer_has "$n" 20
done
# A slow disk may cost the node that was told the election.
leads() {
	dfsctl "$1" transfer "$2" && dfsctl "$1" status | grep "^\*  *$2 "
}
for to in 1 2 3 1; do
	for asked in 3 1 2; do
		must_within "$LIMIT" leads $asked $to
	done
	for n in $NODE_LIST; do
		writer_goes_on "$n" 5
	done
done
was=$(leader)
hands_over() { dfsctl 2 transfer && is_not_leader "$was"; }
must_within "$LIMIT" hands_over
writers_stop
for n in $NODE_LIST; do
	writer_no_error "$n"
	echo "writer on node $n: longest gap $(writer_gap "$n") ms"
	writer_kept "$n" "$(mnt 1)" || fail "writer $n: files are lost"
done
must_trees_equal .
dfsctl 1 verify || fail "see above"

refused 1 "no such node" transfer 7
# shellcheck disable=SC2046
set -- $(others "$(leader)")
ctl kill "$1" || fail "kill"
is_down() { dfsctl "$2" status | grep -q "^ *$1 .* down\$"; }
must_within "$LIMIT" is_down "$1" "$2"
stays() {
	was=$(leader)
	dfsctl "$was" transfer "$1" && fail "to a dead node"
	is_leader "$was"
}
thrice stays "$1"
must_within "$LIMIT" leads "$2" "$2"
