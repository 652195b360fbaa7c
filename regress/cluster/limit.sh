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

# limit.sh: an unprivileged user fills the file system with each kind of file, and goes on working
# at the limit of inodes or bytes.  The only error is ENOSPC, and apply never stops.

# shellcheck source=regress/lib.sh
. "$(dirname "$0")/../lib.sh"
cluster_up 3 -o "timeout $LIMIT"
DISK_INODES=700
case ${DISKFS:-tmpfs} in
tmpfs)	tiny_disks_up 192 176 176 ;;
*)	disks_up 704 640 640 ;;
esac

python3 -B "$TOP/regress/cluster/nodes.py" $((20 * LIMIT)) \
    <"$TOP/regress/cluster/programs/limit.py" || fail "see above"
