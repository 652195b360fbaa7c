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

# adopt.sh: at 95 % full, files that were removed, replaced, emptied or renamed are restored, and
# the restore is undone and repeated, without writing any file data.

# shellcheck source=regress/lib.sh
. "$(dirname "$0")/../lib.sh"
export DFSD_SEGMENT_MIB=8
cluster_up 2 -g 'reserve 64M'
disks_up 512 512

python3 -B "$TOP/regress/cluster/nodes.py" $((3 * LIMIT)) \
    <"$TOP/regress/cluster/programs/adopt.py" || fail "see above"
