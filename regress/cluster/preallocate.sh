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

# preallocate.sh: fallocate(2) hardly changes the size of the file system.  btrfs reports
# preallocated space as used only after a delay, for which raftd must allow.
#
#	DISKFS=name	file system of the data directory (btrfs)

# shellcheck source=regress/lib.sh
. "$(dirname "$0")/../lib.sh"
DISKFS=${DISKFS:-btrfs}
cluster_up 1
loops_up || skip "no loop device with $DISKFS"

python3 -B "$TOP/regress/cluster/nodes.py" "$LIMIT" \
    <"$TOP/regress/cluster/programs/preallocate.py" || fail "see above"
! grep "not preallocated\|cannot preallocate" "$(ctl log 1)" || fail "the disk lacked the space"
