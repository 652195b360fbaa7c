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

# large.sh: a large file is written to each disk 2.1 times at most, beside the zeros of the
# segments by which the log grows in its first minute.  Runs alone.

. "$(dirname "$0")/../lib.sh"
[ -c /dev/loop-control ] || skip "no loop devices"
cluster_up 3
loops_up || skip "no disks of their own"
MIB=160

# written N: sets WRITTEN to the bytes that its disk has got, less the size of its log.  Fails
# while that grows.
written() {
	db=$CLUSTER/n$1/db
	log=$(du -sb "$db/wal") && [ ! -e "$db/wal/new" ] && sync -f "$db" &&
	    sectors=$(awk '{ print $7 }' "/sys/block/$(cat "$CLUSTER/loop.$1")/stat") &&
	    [ "$(du -sb "$db/wal")" = "$log" ] && WRITTEN=$((sectors * 512 - ${log%%[!0-9]*}))
}

set --
for n in $NODE_LIST; do
	must_within "$LIMIT" written "$n"
	set -- "$@" "$WRITTEN"
done
dd if=/dev/urandom of="$(mnt 1)/large" bs=1M count=$MIB conv=fsync 2>/dev/null ||
    fail "write"
last=$(counted 1 applied)
has_checkpoint() { [ "$(counted "$1" checkpoint)" -ge "$last" ]; }
for n in $NODE_LIST; do
	must_within "$LIMIT" has_checkpoint "$n"
	must_within "$LIMIT" written "$n"
	percent=$(((WRITTEN - $1) * 100 / (MIB << 20)))
	shift
	echo "node $n has written $percent % of the file"
	[ "$percent" -le 210 ] || fail "node $n: too much"
done
