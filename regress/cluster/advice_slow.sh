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

# advice_slow.sh: follows the advice about disks and networks that are slow or hang.

# shellcheck source=regress/lib.sh
. "$(dirname "$0")/../lib.sh"
command -v strace >/dev/null || skip "no strace"
cluster_up 3 -g 'reserve 64M' -o "timeout $LIMIT"
grep -q '^net=netns' "$CLUSTER/cluster" || skip "no network namespaces"
DISKFS=ext4
disks_up 2048 2048 2048

python3 -B "$TOP/regress/cluster/nodes.py" $((10 * LIMIT)) \
    <"$TOP/regress/cluster/programs/advice_slow.py"
status=$?
for n in $NODE_LIST; do
	fsfreeze -u "$CLUSTER/n$n/db" 2>/dev/null
done
[ $status -eq 0 ] || fail "see above"
