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

# surviveload.sh: while raftd is killed and dfsd is restarted, every mutation is executed exactly
# once and none fails.  When fused is killed, or with "ahead yes", every loss is reported.
#
#	ROUNDS=number	repetitions of each fault on each node (1)
#	CYCLES=number	directories on each node in which names keep changing (1)

# shellcheck source=regress/lib.sh
. "$(dirname "$0")/../lib.sh"
[ "$(uname -s)" = Linux ] || skip "OpenBSD does not append atomically"
export ROUNDS="${ROUNDS:-1}"
cluster_up 3 -o "timeout $((2 * LIMIT))" -o "ahead no"

python3 -B "$TOP/regress/cluster/nodes.py" $((5 * ROUNDS * LIMIT)) \
    <"$TOP/regress/cluster/programs/surviveload_once.py" || fail "exactly once"
dfsctl 1 verify || fail "see above"

takes_over || echo "SKIPPED: $NAME: the death of fused: needs Linux 6.9"
! takes_over || python3 -B "$TOP/regress/cluster/nodes.py" $((5 * ROUNDS * LIMIT)) \
    <"$TOP/regress/cluster/programs/surviveload_fused.py" || fail "fused killed"

grep -q '^net=netns' "$CLUSTER/cluster" || exit 0
python3 -B "$TOP/regress/cluster/nodes.py" $((10 * LIMIT)) \
    <"$TOP/regress/cluster/programs/surviveload_ahead.py" || fail "ahead yes"
dfsctl 2 verify || fail "see above"
