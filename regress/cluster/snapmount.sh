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

# snapmount.sh: the snapshot mount.  Each node shows every snapshot as the tree was, from the
# moment at which it is taken until it is dropped, and also without a quorum.

# shellcheck source=regress/lib.sh
. "$(dirname "$0")/../lib.sh"
cluster_up 3 -o "ahead yes"
for n in $NODE_LIST; do
	mount_more "$n" "$CLUSTER/n$n/snap" "snapshots yes"
done
mount_more 2 "$CLUSTER/n2/home" "$(printf 'snapshots public\n\tsubtree /home')"
mount_more 1 "$CLUSTER/n1/hasty" "timeout 3"

python3 -B "$TOP/regress/cluster/nodes.py" 300 \
    <"$TOP/regress/cluster/programs/snapmount.py" || fail "see above"
