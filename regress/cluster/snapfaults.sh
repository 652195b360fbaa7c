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
# snapfaults.sh: snapshots keep their data through kill -9, power cuts, a resync, a join,
# corruption and a full disk.
#
#	ROUNDS=number	crashes of all nodes; every second one is a power cut (2)
#	DISKFS=names	file systems of the nodes (ext4 xfs btrfs)

# shellcheck source=regress/lib.sh
. "$(dirname "$0")/../lib.sh"
[ -c /dev/loop-control ] || skip "no loop devices"
LC_ALL=C
export LC_ALL
DISKFS=${DISKFS:-ext4 xfs btrfs}
ROUNDS=${ROUNDS:-2}
cluster_up 4 -f 3 -g "scrub 0"
NODE_LIST="1 2 3"
loops_up || skip "no disks of their own"

snap() { echo "$CLUSTER/n$1/snap"; }
for n in $NODE_LIST; do
	mount_more "$n" "$(snap "$n")" "snapshots yes"
done

# steps write|check NODE [SNAPSHOTS_TO_KEEP]
steps() {
	python3 -B "$TOP/regress/cluster/programs/snapfaults_steps.py" "$1" "$(mnt "$2")" \
	    "$(snap "$2")" "${3:-0}" "$BIN/dfsctl" -s "$CLUSTER/n$2/dfsd.sock"
}
has_taken() { [ "$(wc -l <"$CLUSTER/taken")" -ge "$1" ]; }
# begin_steps KEEP STEPS: starts the writer on node 1, and waits for that many steps.
begin_steps() {
	rm -f "$CLUSTER/w.stop"
	: >"$CLUSTER/taken"
	steps write 1 "$1" >>"$CLUSTER/taken" 2>"$CLUSTER/w.steps.err" &
	WRITERS=$!
	must_within "$LIMIT" has_taken "$2"
}
restart() {
	if ! ctl start "$@" || ! ctl wait "$@"; then fail "not current: $*"; fi
	for n; do
		must_within "$LIMIT" is_serving "$n" "$(snap "$n")"
	done
}
# has_files NODE COUNT: the node has that many backing files.
has_files() { [ "$(find "$CLUSTER/n$1/db/data" -type f ! -name '*.sums' | wc -l)" -eq "$2" ]; }
must_verify() { dfsctl 1 verify || fail "verify $1"; }

# A resync fetches this file first, so that the later files change meanwhile.
random_file "$CLUSTER/data" 4096
put "$CLUSTER/data" "$(mnt 1)/first" || fail "write"

# --- a full disk
is_kept() { dd if="$(snap "$1")/s/$2" bs=1M iflag=direct status=none | cmp - "$CLUSTER/data"; }
# overwrite FILE MEGABYTE: replaces the first block of that megabyte.
overwrite() {
	dd if=/dev/urandom of="$(mnt 1)/$1" bs=4k seek=$(($2 * 256)) count=1 \
	    conv=notrunc,fsync status=none
}
for name in cut cut.1 cut.2 cut.3 unlinked; do
	put "$CLUSTER/data" "$(mnt 1)/$name" || fail "write"
done
dfsctl 1 snapshot take s || fail "take"
# is_refused COMMAND...: fills the file system, after which the command fails for lack of space.
fillers=0
is_refused() {
	for size in 1G 256M 64M 16M 4M 1M 256K; do
		while fallocate -l $size "$(mnt 1)/filler.$((fillers += 1))"; do :; done
	done
	! "$@" 2>"$CLUSTER/said" && grep -q "No space left on device" "$CLUSTER/said"
}
# Space that is freed in the background can let an attempt succeed, so each takes another extent.
overwrite_next() { overwrite cut "$TRY"; }
thrice is_refused overwrite_next 2>/dev/null
# For the same reason, each truncation takes another file.
truncate_next() { refused=cut.$TRY && truncate -s 1 "$(mnt 1)/$refused"; }
thrice is_refused truncate_next 2>/dev/null
[ "$(stat -c %s "$(mnt 1)/$refused")" -eq 4194304 ] || fail "a refused truncation has cut the file"
rm "$(mnt 1)/unlinked" || fail "rm on a full disk"
for n in $NODE_LIST; do
	for name in cut "$refused" unlinked; do
		is_kept "$n" "$name" || fail "full disk: node $n: $name"
	done
done
dfsctl 1 snapshot drop s || fail "drop on a full disk"
must_within "$LIMIT" truncate -s 0 "$(mnt 1)/$refused"
rm "$(mnt 1)"/filler.* "$(mnt 1)"/cut* || fail "rm"
# The space returns in the background, once each node has unlinked its backing files.
for n in $NODE_LIST; do
	must_within "$LIMIT" has_files "$n" 1
done
has_space() { [ "$(df -Pm "$(mnt 1)" | awk 'NR == 2 { print $4 }')" -ge 1024 ]; }
must_within "$LIMIT" has_space
must_verify "after the full disk"

# --- all nodes crash while snapshots are taken, copied and dropped
for round in $(count_to "$ROUNDS"); do
	begin_steps 4 $((3 + round % 4))
	ctl kill 1 2 3 || fail "kill"
	writers_stop
	for n in $NODE_LIST; do
		[ $((round % 2)) -eq 1 ] || power_cut "$n"
	done
	restart 1 2 3
	for n in $NODE_LIST; do
		steps check "$n" || fail "round $round: node $n"
	done
done
must_verify "after crashes"

# --- a resync and a join while files of snapshots are overwritten
has_resynced() { [ "$(grep -c "resync: complete" "$(ctl log "$1")")" -ge "$2" ]; }
has_fetched() { grep -q "(kept for a snapshot): megabyte 0: repaired" "$(ctl log "$1")"; }
end_steps() {
	writers_stop
	if grep . "$CLUSTER/w.steps.err"; then
		fail "writer"
	fi
}
resync() {
	ctl kill 3 || fail "kill"
	echo begun >"$CLUSTER/n3/db/resync"
	begin_steps 200 1
	ctl start 3 || fail "start"
	must_within "$LIMIT" has_resynced 3 "$TRY"
	end_steps
	ctl wait 3 || fail "not current"
	must_within "$LIMIT" is_serving 3 "$(snap 3)"
	steps check 3 || fail "after the resync"
	# Only an overwrite during the transfer leaves a placeholder.
	has_fetched 3
}
thrice resync

ctl start 4 || fail "start"
token=$(dfsctl 1 token) || fail "token"
begin_steps 30 1
dfsctl 4 join "$token" || fail "join"
end_steps
NODE_LIST="1 2 3 4"
ctl wait 4 || fail "not current"
mount_more 4 "$(snap 4)" "snapshots yes"
steps check 4 || fail "after the join"
must_verify "after the join"
if grep -i 'wrong checksum\|corrupt\|cannot fetch\|is missing' "$CLUSTER"/n*/log; then
	fail "see above"
fi

# Hidden inodes and temporary files end with the last snapshot.
for name in "$(snap 1)"/*; do
	dfsctl 1 snapshot drop "${name##*/}" >/dev/null || fail "drop"
done
is_purged() { dfsctl 1 -j show snapshots | grep -q '"snapshots":\[\]'; }
must_within "$LIMIT" is_purged
ctl stop 2 || fail "stop"
restart 2
must_within "$LIMIT" has_files 2 3

# --- corruption
# backing N FILE: the backing file of a live file.
backing() {
	ino=$(stat -c %i "$(mnt "$1")/$2") || fail "stat"
	printf '%s/n%s/db/data/%02x/%x\n' "$CLUSTER" "$1" $((ino % 256)) "$ino"
}
corrupt() { printf corrupt | dd of="$1" bs=1 seek="$2" conv=notrunc status=none || fail "dd"; }

put "$CLUSTER/data" "$(mnt 1)/removed" || fail "write"
cmp "$CLUSTER/data" "$(mnt 2)/removed" || fail "read"
dfsctl 1 snapshot take s || fail "take"
# In the source, in the block that is then overwritten: only the copy can show it.
corrupt "$(backing 2 first)" 100
overwrite first 0 || fail "overwrite"
has_repaired() { grep -q "(kept for a snapshot): wrong checksum" "$(ctl log 2)"; }
must_within "$LIMIT" has_repaired
is_kept 2 first || fail "corrupt source"

# In a copy and in a removed file; found by a reader, by verify and by the scrub.
copy=$(find "$CLUSTER/n2/db/data" -name '4???????????????')
hidden=$(backing 2 removed)
rm "$(mnt 2)/removed" || fail "rm"
is_repaired() { cmp "$hidden" "$CLUSTER/data" && cmp -n 1048576 "$copy" "$CLUSTER/data"; }
for finder in reader verify scrub; do
	corrupt "$copy" 500000
	corrupt "$hidden" 3000000
	case $finder in
	reader)	if ! is_kept 2 first || ! is_kept 2 removed; then fail "corrupt bytes were read"; fi ;;
	verify)	dfsctl 1 verify >"$CLUSTER/said" && fail "verify finds nothing"
		grep -q "^node 2: inode [0-9]\{19\} (kept for a snapshot): contents" "$CLUSTER/said" ||
		    fail "$(cat "$CLUSTER/said")" ;;
	scrub)	sed -i 's/^scrub 0$/scrub 1G every 1s/' "$(ctl conf 2)"
		ctl stop 2 || fail "stop"
		restart 2 ;;
	esac
	must_within "$LIMIT" is_repaired
done
must_verify "after repairs"
if grep -i 'panicked\|apply stopped\|diverged' "$CLUSTER"/n*/log; then
	fail "see above"
fi
