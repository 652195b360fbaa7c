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

# rescue.sh: a seeded mix of snapshots, schedules, mistakes, restores, quotas, exports and kills,
# at 50, 80 and 97 % full.  Every file that could be got back before a rescue command can be got
# back after it.
#
#	SEED=n		selects the steps
#	ROUNDS=n	the mistakes at each of the three levels

# shellcheck source=regress/lib.sh
. "$(dirname "$0")/../lib.sh"
SEED=${SEED:-1}
ROUNDS=${ROUNDS:-4}
# Small log segments leave about 230 MiB of each disk to the file system.
DFSD_SEGMENT_MIB=8
export SEED ROUNDS DFSD_SEGMENT_MIB
cluster_up 2 -g 'reserve 64M' -o 'strict yes' -o 'ahead no'
# Only a new node needs a larger disk.
disks_up 512 512
ctl stop 1 2 || fail "stop"
for n in 1 2; do
	mount -o remount,size=320m "$CLUSTER/n$n/db" || fail "remount"
done
ctl start 1 2 || fail "start"
ctl wait 1 2 || fail "not current"
mount_more 1 "$CLUSTER/snap" "snapshots yes"

python3 -B "$TOP/regress/cluster/nodes.py" $((LIMIT * (3 + ROUNDS))) \
    <"$TOP/regress/cluster/programs/rescue.py" || fail "SEED=$SEED ROUNDS=$ROUNDS"
must_trees_equal t
