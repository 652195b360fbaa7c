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

# paths.sh: every pair of a call by path and a change on another node, one after
# the other and at the same time, gives a result of the local file system.
# RTT puts that many milliseconds between the nodes, and URING=yes calls through io_uring.

. "$(dirname "$0")/../lib.sh"
[ "$(uname -s)" = Linux ] || skip "OpenBSD does not retry after ESTALE"
cluster_up 3
[ -z "${RTT-}" ] || { ctl far "$RTT" 1 2 3 && ctl wait 1 2 3; } || fail "ctl far"

FUSED=$(ctl pids 1 | awk '$1 == "fused" { print $2 }')
export FUSED
python3 -B "$TOP/regress/cluster/nodes.py" 600 \
    <"$TOP/regress/cluster/paths.py" || fail "see above"
exit 0
