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

# advice_space.sh: follows the advice about disks and file systems that are full.

# shellcheck source=regress/lib.sh
. "$(dirname "$0")/../lib.sh"
export DFSD_SEGMENT_MIB=8 DFSD_DEAD_AFTER=5
cluster_up 3 -g 'reserve 64M'
DISKFS=tmpfs DISK_INODES=4096
disks_up 1024 1024 512

python3 -B "$TOP/regress/cluster/nodes.py" $((10 * LIMIT)) \
    <"$TOP/regress/cluster/programs/advice_space.py" || fail "see above"
