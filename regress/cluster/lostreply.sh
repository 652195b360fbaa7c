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

# lostreply.sh: fused or raftd is killed just before it replies.  No write error is swallowed, no
# handle is leaked, and no change is executed twice.

# shellcheck source=regress/lib.sh
. "$(dirname "$0")/../lib.sh"
takes_over || skip "needs Linux 6.9"
strace -o /dev/null true 2>/dev/null || skip "no strace"
cluster_up 3 -g "lock lease 3600" -o "timeout $((2 * LIMIT))" -o "ahead no"

python3 -B "$TOP/regress/cluster/nodes.py" $((5 * LIMIT)) \
    <"$TOP/regress/cluster/programs/lostreply.py" || fail "see above"
