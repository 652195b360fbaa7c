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

# metrics.sh: dfsctl show metrics is valid Prometheus text, has help, keeps its names, counts what
# happens, and answers when fused hangs or the quorum is lost.

# shellcheck source=regress/lib.sh
. "$(dirname "$0")/../lib.sh"
PATH=$TOP/target/tools/bin:$PATH
command -v promtool >/dev/null || echo "SKIPPED: $NAME: no promtool: the syntax is not checked"
cluster_up 3 -g "scrub 0"

refused 1 "has no JSON form" -j show metrics

python3 -B "$TOP/regress/cluster/nodes.py" $((4 * LIMIT)) \
    <"$TOP/regress/cluster/programs/metrics.py" || fail "see above"
