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

# snapfull.sh [files]: removing the files of a snapshot makes the metadata grow.  That works on a
# full disk without using up the reserve, and so does dropping the snapshot.

# shellcheck source=regress/lib.sh
. "$(dirname "$0")/../lib.sh"
export FILES="${1:-16000}"
cluster_up 1 -g 'reserve 64M' -o "ahead yes"
disks_up 512
mount_more 1 "$CLUSTER/snap" "snapshots yes"

python3 -B "$TOP/regress/cluster/nodes.py" $((10 * LIMIT)) \
    <"$TOP/regress/cluster/programs/snapfull.py" || fail "see above"
