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

# snapcopy.sh: an overwrite or a truncation that has no space for its copy fails by itself, and
# not at close.  It changes nothing, and works again once the snapshot is dropped.

# shellcheck source=regress/lib.sh
. "$(dirname "$0")/../lib.sh"
cluster_up 1 -g 'reserve 64M'
disks_up 640
mount_more 1 "$CLUSTER/snap" "snapshots yes"

python3 -B "$TOP/regress/cluster/nodes.py" 120 \
    <"$TOP/regress/cluster/programs/snapcopy.py" || fail "see above"
