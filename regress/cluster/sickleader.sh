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

# sickleader.sh: the leader's disk is frozen, or a hundred times slower than it
# was.  It hands over, the others go on without an error, and it does not keep in
# memory what it cannot write; when it is well it follows.

LC_ALL=C
export LC_ALL
. "$(dirname "$0")/../lib.sh"
SIZE=${SIZE:-1200}
cluster_up 3 -g 'reserve 64M'

# A file system of its own for each data directory, which can be frozen.
[ "$(uname -s)" = Linux ] || skip "needs loop devices"
# shellcheck disable=SC2086
ctl stop $NODE_LIST || fail "stop"
trap disks_gone EXIT
disks_gone() {
	gone_rc=$?
	[ -z "$tracer" ] || kill "$tracer" 2>/dev/null
	for n in $NODE_LIST; do
		fsfreeze -u "$CLUSTER/n$n/db" 2>/dev/null
	done
	ctl down
	for n in $NODE_LIST; do
		umount "$CLUSTER/n$n/db" 2>/dev/null
	done
	(exit $gone_rc)
	cluster_down
}
tracer=
for n in $NODE_LIST; do
	db=$CLUSTER/n$n/db
	rm -rf "$db" && mkdir "$db" && truncate -s "${SIZE}M" "$CLUSTER/disk$n" &&
	    mkfs.ext4 -q "$CLUSTER/disk$n" || fail "mkfs"
	mount -o loop "$CLUSTER/disk$n" "$db" || skip "no loop devices"
	rmdir "$db/lost+found" && chown _dfsd:_dfsd "$db" && chmod 700 "$db" ||
	    fail "disk"
done
# shellcheck disable=SC2086
ctl start $NODE_LIST && ctl wait $NODE_LIST || fail "start"

raftd_of() { ctl pids "$1" | awk '$1 == "raftd" { print $2 }'; }
resident() { awk '$1 == "VmRSS:" { print int($2 / 1024) }' "/proc/$(raftd_of "$1")/status"; }

frozen() { fsfreeze -f "$CLUSTER/n$1/db"; }
frozen_over() { fsfreeze -u "$CLUSTER/n$1/db"; }
# slow DELAY NODE
slow() {
	strace -f -o /dev/null -e trace=fdatasync,fsync \
	    -e inject=fdatasync,fsync:delay_enter="$1" -p "$(raftd_of "$2")" &
	tracer=$!
}
slow_disk() { slow 500ms "$1"; }
slow_disk_over() { slow_over; }
slow_over() { kill "$tracer"; wait "$tracer"; tracer=; }

random_file "$CLUSTER/data" 16384
for n in $NODE_LIST; do
	put "$CLUSTER/data" "$(mnt "$n")/data.$n" || fail "write"
done
says_why() { dfsctl "$1" status | grep -q '^alarm: log: '; }
# The alarm goes when it has caught up.
has_said_why() { grep -q '^\(log: .*\|recently unhealthy\): declining leadership$' "$CLUSTER/n$1/log"; }
# Only who has something to write can be late, and another may have been elected before.
says_why_at_work() {
	has_said_why "$1" || { put "$CLUSTER/data" "$(mnt "$2")/data.$2"; false; }
}

for how in frozen slow_disk; do
	was=$(leader)
	start=$(now_ms)
	$how "$was" || fail "$how"
	rest=$(others "$was")
	for n in $rest; do
		for k in $(count_to 12); do
			put "$CLUSTER/data" "$(mnt "$n")/data.$n" ||
			    fail "$how: write on node $n"
		done
	done
	# Whoever has caught up is not slow.
	writer "$how" "$(mnt "$n")"
	must_within "$LIMIT" is_not_leader "$was"
	writers_stop
	writer_no_error "$how"
	# A frozen one says nothing before it goes on.
	[ "$how" = frozen ] || must_within "$LIMIT" says_why_at_work "$was" "$n"
	mib=$(resident "$was")
	echo "$how: node $was does not lead, and has $mib MiB in memory"
	[ "$mib" -lt 200 ] || fail "$how: $mib MiB in memory"
	${how}_over "$was" || fail "$how"
	must_within "$LIMIT" all_current
done

# A follower whose log stands still is not dead: it goes on answering, and whoever
# asks can connect to it anew.
was=$(leader)
for n in $(others "$was"); do
	stuck=$n
done
downs() { grep -c "^peer $(ctl addr "$stuck"):.*: down" "$CLUSTER/n$was/log"; }
slow 60s "$stuck"
# It notices only when it has something to write.
writer w "$(mnt "$was")"
must_within "$LIMIT" says_why "$stuck"
must_within "$LIMIT" writer_has w 20
# One ping can be late, the more so while strace(1) looks on.
is_not_down() {
	before=$(downs)
	end=$(($(now_ms) + 15000))
	while [ "$(now_ms)" -lt "$end" ]; do
		writer_goes_on w 20
	done
	[ "$(downs)" -eq "$before" ]
}
thrice is_not_down
writers_stop
writer_no_error w
slow_over
must_within "$LIMIT" all_current

# One that does not lead for another reason already tells of its disk all the same.
if grep -q '^net=netns' "$CLUSTER/cluster"; then
	told() { grep -c "^$1.*: declining leadership\$" "$CLUSTER/n$stuck/log"; }
	told_more() { [ "$(told "$1")" -gt "$2" ]; }
	ctl stop "$stuck" && ctl far 100 "$stuck" || fail "far"
	far=$(told network:) late=$(told log:)
	ctl start "$stuck" && ctl wait "$stuck" || fail "start"
	must_within "$LIMIT" told_more network: "$far"
	slow 60s "$stuck"
	writer far "$(mnt "$was")"
	must_within "$LIMIT" told_more log: "$late"
	writers_stop
	writer_no_error far
	slow_over
	ctl heal
	must_within "$LIMIT" all_current
fi
must_trees_equal .
