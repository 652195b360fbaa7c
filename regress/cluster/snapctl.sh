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

# snapctl.sh: dfsctl snapshot take, drop and every; the sizes, limits and schedules of snapshots.

# shellcheck source=regress/lib.sh
. "$(dirname "$0")/../lib.sh"
cluster_up 3 -o "ahead yes"
mount_more 2 "$CLUSTER/snap" "snapshots yes"

for name in "" . .. a/b -x "a b" "$(printf 'a\033b')" "$(printf '%064d' 0)"; do
	refused 1 "invalid name" snapshot take "$name"
done
for period in 0s 1 h 1.5h 367d 99999999999999999999w; do
	refused 1 "not a period" snapshot every "$period" keep 1
done
refused 1 "not a number" snapshot every 1h keep -1
refused 1 "at most 256 snapshots" snapshot every 1h keep 257
refused 1 "no such schedule" snapshot every 1h keep 0
refused 1 "no such snapshot" snapshot drop nothing

python3 -B "$TOP/regress/cluster/nodes.py" $((4 * LIMIT)) \
    <"$TOP/regress/cluster/programs/snapctl.py" || fail "see above"
