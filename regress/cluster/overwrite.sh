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

# overwrite.sh: overwrites on nearly full disks never stop the cluster.  They succeed where
# they take no space.  On btrfs they can take space, after a snapshot and in files without
# the no-copy attribute; then they fail with ENOSPC, and removing files helps.  A disk that
# has no room even for LMDB's lock file is not taken for a corrupt database.
#
#	DISKFS=name	file system of the data directories (btrfs)
#	COUNT=number	nodes (1)

LC_ALL=C
export LC_ALL
# shellcheck source=regress/lib.sh
. "$(dirname "$0")/../lib.sh"
DISKFS=${DISKFS:-btrfs}
cluster_up "${COUNT:-1}" -g 'reserve 64M'
disks_up 640 640 640 640 640
M=$(mnt 1)

# files fill|overwrite|check
files() { python3 -B "$TOP/regress/cluster/programs/overwrite_files.py" "$1" "$M/files" "$DISKFS"; }
db() { echo "$CLUSTER/n$1/db"; }
each() { for n in $NODE_LIST; do "$@" "$(db "$n")" >/dev/null || fail "$* on node $n"; done; }
snapshot() { btrfs subvolume snapshot -r "$1" "$1/snapshot"; }
drop_snapshot() { btrfs subvolume delete -c "$1/snapshot" && btrfs filesystem sync "$1"; }
is_writable() {
	put "$CLUSTER/data" "$M/kept" &&
	    dd if="$CLUSTER/data" of="$M/kept" bs=1M conv=notrunc,fsync 2>/dev/null
}
never_logged() { ! grep "$1" "$CLUSTER"/n*/log || fail "see above"; }

# The overwrites run out of space, and the cluster goes on.
runs_out() {
	files overwrite
	[ $? -eq 3 ] || fail "$1: no ENOSPC"
	files check || fail "$1: contents"
	must_within "$LIMIT" all_current
	rm -r "$M/files" || fail "$1: rm"
}

random_file "$CLUSTER/data" 8192
files fill || fail "fill"
for pass in 1 2; do
	files overwrite || fail "pass $pass"
done
never_logged "apply stopped"
[ "$DISKFS" = btrfs ] || exit 0

each snapshot
runs_out "with a snapshot"
each drop_snapshot
must_within "$LIMIT" is_writable

# Files as an earlier release has created them.
# shellcheck disable=SC2086
ctl stop $NODE_LIST || fail "stop"
each umount
disks_up 640 640 640 640 640
# With the snapshot, apply may have stalled: there even refused writes take space in the log.
stalls() { cat "$CLUSTER"/n*/log | grep -c "apply stopped"; }
stalled=$(stalls)
copy_on_write() { chattr -C "$1"/data/*; }
each copy_on_write
files fill || fail "fill again"
ctl stop 1 || fail "stop"
{ ctl start 1 && ctl wait 1; } || fail "start"
lsattr -d "$(db 1)"/data/* | grep -v '^[^ ]*C' && fail "the start has not set the attribute"
runs_out "with copy-on-write files"
[ "$(stalls)" -eq "$stalled" ] || fail "apply stopped without a snapshot"
must_within "$LIMIT" is_writable

# After a snapshot even the log and the lock file need space.
fill() {
	snapshot "$(db 1)" >/dev/null || fail "snapshot"
	for size in 1M 4k 4k; do
		dd if=/dev/zero of="$(db 1)/filler" bs=$size oflag=append conv=notrunc 2>/dev/null
		sync -f "$(db 1)"
	done
}
count() { grep -c "$1" "$(ctl log 1)"; }
has_more() { [ "$(count "$1")" -gt "$2" ]; }
waits() {
	timeout 1 touch "$M/touched" 2>/dev/null
	has_more "waiting for space" 0
}
fill
must_within "$LIMIT" waits
ctl kill 1 || fail "kill"
# A start waits too, without answering, or exits if it cannot write a file.
no_space='waiting for space\|^fatal.*No space left on device'
before=$(count "$no_space")
ctl start 1 2>/dev/null &
starting=$!
must_within "$LIMIT" has_more "$no_space" "$before"
{ rm "$(db 1)/filler" && sync -f "$(db 1)"; } || fail "rm filler"
wait $starting || ctl start 1 || fail "start with space"
ctl wait 1 || fail "not current with space"
cmp "$CLUSTER/data" "$M/kept" || fail "kept"
must_within "$LIMIT" put "$CLUSTER/data" "$M/last"
never_logged "corrupt\|died by a signal"
