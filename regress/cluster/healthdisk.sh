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

# healthdisk.sh: dfsctl health reports disks that are frozen, filling or full, and corrupt data.

# shellcheck source=regress/lib.sh
. "$(dirname "$0")/../lib.sh"
# shellcheck source=regress/cluster/lib/health.lib
. "$TOP/regress/cluster/lib/health.lib"
cluster_up 3 -g 'reserve 64M'
DISKFS=ext4 DISK_INODES=8192
disks_up 4096 4096 2048
db=$CLUSTER/n3/db
all_well 1

# --- frozen while idle
thaw_and_end() {
	thaw_rc=$?
	fsfreeze -u "$CLUSTER/n2/db" 2>/dev/null
	fsfreeze -u "$db" 2>/dev/null
	(exit $thaw_rc)
	disks_down
}
trap thaw_and_end EXIT
must_within "$LIMIT" dfsctl 1 transfer 1
fsfreeze -f "$db" || fail "fsfreeze"
FROZEN="critical: node 3: cannot write for [0-9]* s: the disk does not flush the log: check the disk$"
for n in 1 3; do
	reports $n 2 "$FROZEN" "critical: cluster: no redundancy: .*: bring node 3 back into service$"
done
fsfreeze -f "$CLUSTER/n2/db" || fail "fsfreeze"
reports 2 2 "$FROZEN" "critical: node 1: cannot write for [0-9]* s: its changes are not committed: "
{ fsfreeze -u "$CLUSTER/n2/db" && fsfreeze -u "$db"; } || fail "fsfreeze"
all_well 1

# --- filled by other programs
# leave MEGABYTES: so much stays free for the file system on node 3.
leave() {
	free=$(dfsctl 1 -j status | sed 's/.*"id":3,[^}]*"disk_bytes_free":\([0-9]*\).*/\1/')
	fallocate -l $((free - ($1 << 20))) "$db/filler.$1" || fail "fallocate"
}
leave 150
reports 1 1 "warning: node 3: disk: 1[0-9]* of [0-9]* MB free ([5-9]%): free space on the disk"
leave 0
reports 1 2 "critical: node 3: disk: 0 of .*: free space on the disk" \
    "critical: node 3: disk: filled by other programs: .*Disk full"
rm "$db"/filler.* || exit 1
all_well 1

# --- filled by other programs, with a crash before the node has noticed
ctl pause 3 || fail "pause"
fallocate -l "$(df -Pm "$db" | awk 'NR == 2 { print $4 - 90 }')M" "$db/filler" || fail "fallocate"
{ ctl kill 3 && ctl start 3; } || fail "restart"
reports 1 2 "critical: node 3: disk: filled by other programs: .*Disk full"
random_file "$CLUSTER/data" 64
put "$CLUSTER/data" "$(mnt 1)/data" || fail "the full disk limits the majority"
rm "$db/filler" || exit 1
all_well 1

# --- the quota on the root
dfsctl 1 quota -i 1 / || fail "quota"
reports 2 2 "critical: cluster: file system: 0 of 1 inodes free, .*: .* dfsctl quota -i "
dfsctl 1 quota -i 0 / || fail "quota"

# --- corrupt on all nodes, so beyond repair
ino=$(stat -c %i "$(mnt 1)/data")
for n in $NODE_LIST; do
	dfsctl "$n" get /data >/dev/null || fail "get"
	printf xxxx | dd of="$CLUSTER/n$n/db/data/$(printf '%02x/%x' $((ino % 256)) "$ino")" \
	    bs=1 seek=9000 conv=notrunc 2>/dev/null || fail "dd"
done
dfsctl 1 verify && fail "verify finds nothing"
reports 2 2 "critical: node 1: file data: 1 MB with corrupt blocks: .*Data corruption" \
    "warning: node 1: verify: inode $ino: .*Data corruption"
rm "$(mnt 1)/data" || fail "rm"
all_well 2

# --- filled by other programs, when the file system is 70 % full
is_roomy() { [ "$(df -Pm "$(mnt 1)" | awk 'NR == 2 { print $4 }')" -gt 1000 ]; }
must_within "$LIMIT" is_roomy
must_within "$LIMIT" dfsctl 1 transfer 1
size=$(df -Pm "$(mnt 1)" | awk 'NR == 2 { print $2 }')
fallocate -l $((size * 7 / 10))M "$(mnt 1)/most" || fail "fallocate"
is_allocated() { [ "$(du -sm "$db/data" | cut -f 1)" -ge $((size * 7 / 10)) ]; }
must_within "$LIMIT" is_allocated
take_bytes() { fallocate -l "$(df -Pm "$db" | awk 'NR == 2 { print $4 - 4 }')M" "$db/foreign/0"; }
take_inodes() { ! seq -f "$db/foreign/%g" "$DISK_INODES" | xargs touch 2>/dev/null; }
for resource in bytes inodes; do
	all_well 1
	{ mkdir "$db/foreign" && "take_$resource"; } || fail "cannot take the $resource"
	reports 1 2 "critical: node 3: disk: filled by other programs: .*Disk full"
	for i in $(count_to 20); do
		put "$CLUSTER/data" "$(mnt $((i % 2 + 1)))/$resource.$i" ||
		    fail "a follower without $resource limits the majority"
	done
	rm -r "$db/foreign" || exit 1
	ctl wait 3 || fail "node 3 does not recover"
	must_within "$LIMIT" cmp "$CLUSTER/data" "$(mnt 3)/$resource.20"
done
all_well 1

# --- filled by the file system
free=$(df -Pm "$(mnt 1)" | awk 'NR == 2 { print $4 }')
fallocate -l $((free - 100))M "$(mnt 1)/large" || fail "fallocate"
reports 2 1 "warning: node 3: file system: .* MB free .*, limited by the disk of this node: enlarge"
