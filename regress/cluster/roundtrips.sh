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

# roundtrips.sh: on a distant follower, an open needs no read barrier at the leader.  Nor do create,
# mkdir, chmod, unlink and rename, which take one log entry each.  Nor does a web page after
# another node has written an unrelated file or renamed an unrelated directory.

# shellcheck source=regress/lib.sh
. "$(dirname "$0")/../lib.sh"
cluster_up 3
grep -q '^net=netns' "$CLUSTER/cluster" || skip "no network namespaces"
must_within "$LIMIT" dfsctl 1 transfer 1
ctl far 40 3 || fail "far"
ctl wait 1 2 3 || fail "not current"

python3 -B "$TOP/regress/cluster/nodes.py" $((3 * LIMIT)) \
    <"$TOP/regress/cluster/programs/roundtrips.py" || fail "see above"
