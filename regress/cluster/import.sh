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

# import.sh: dfsctl import rebuilds a tree in another cluster, from export's archives and increments
# and from those of other programs.  A bad archive, a full disk or kill -9 loses nothing.

# shellcheck source=regress/lib.sh
. "$(dirname "$0")/../lib.sh"

# Two clusters of one node each.  The second has a small disk.
cluster_up 2 -f 0 -g 'reserve 64M'
[ "$(uname -s)" = Linux ] || skip "needs tmpfs"
trap disks_down EXIT
mkdir -p "$CLUSTER/n2/db" || exit 1
DISKFS=tmpfs disk_mount 2 512 || skip "no tmpfs"
ctl start 1 2 || fail "start"
for n in 1 2; do
	dfsctl $n init "cluster$n" >/dev/null || fail "init"
	ctl wait $n || fail "not current"
done
mount_more 1 "$CLUSTER/snap" "snapshots yes"

python3 -B "$TOP/regress/cluster/nodes.py" 300 \
    <"$TOP/regress/cluster/programs/import.py" || fail "see above"
