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

# stalled.sh [inodes | log | prevented]: release 0.2.0 stops applying for good if it runs out of
# local inodes, or if its log takes the space of queued copies.  An upgrade frees such a cluster,
# and loses no acknowledged data.  "prevented" runs the second load on this release.

# shellcheck source=regress/lib.sh
. "$(dirname "$0")/../lib.sh"
OLD=${OLD:-$TOP/target/before}
[ -x "$OLD/dfsd" ] || skip "the last release is not built: sh regress/before"
command -v strace >/dev/null || skip "no strace"

if [ $# -eq 0 ]; then
	# Waits while an interrupted case removes its cluster.
	trap 'exit 130' HUP INT TERM
	for name in inodes log prevented; do
		sh "$0" "$name" || exit
	done
	exit 0
fi
export CASE="$1" NEW="$BIN" DFSD_SEGMENT_MIB=8
case $CASE in
inodes)		BIN=$OLD DISK_INODES=600 ;;
log)		BIN=$OLD ;;
prevented)	;;
*)		fail "usage: stalled.sh [inodes | log | prevented]" ;;
esac
cluster_up 3 -o "timeout 15"
tiny_disks_up 224 224 224
private_programs

python3 -B "$TOP/regress/cluster/nodes.py" $((10 * LIMIT)) \
    <"$TOP/regress/cluster/programs/stalled.py" || fail "$CASE: see above"
