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

# restartalone.sh: dfsctl restart hands over the mount of a node that has had no quorum since its
# start, and returns when the quorum does.  Calls that wait for the quorum fail, but the mount stays.

# shellcheck source=regress/lib.sh
. "$(dirname "$0")/../lib.sh"
cluster_up 3 -o "timeout 60" -o "ahead no"
log=$CLUSTER/n1/log
serves_again() { [ "$(grep -c ': serving' "$log")" -ge 2 ]; }
has_no_quorum() { dfsctl 1 -j status | grep -q '"quorum": *false'; }

ctl stop 1 2 3 || fail "stop"
ctl start 1 || fail "start"
must_within "$LIMIT" serves_again
must_within "$LIMIT" has_no_quorum
dfsctl 1 restart &
restart=$!
must_within "$LIMIT" grep -q ': taken over' "$log"
ctl start 2 3 || fail "start"
wait "$restart" || fail "restart"
! grep 'did not hand over' "$log" || fail "fused was killed"

ctl wait 1 2 3 || fail "wait"
python3 -B "$TOP/regress/cluster/nodes.py" $((3 * LIMIT)) \
    <"$TOP/regress/cluster/programs/restartalone.py" || fail "see above"
