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

# revoked.sh: a node with "ahead yes" is cut off or hangs while it fills a tree, and the leader
# revokes its delegation.  Without a conflict its pending changes are committed when it
# returns.  With one they are lost loudly.  Its mount and raftd last either way.

# shellcheck source=regress/lib.sh
. "$(dirname "$0")/../lib.sh"
cluster_up 3 -o "ahead yes"
grep -q '^net=netns' "$CLUSTER/cluster" || skip "no network namespaces"

python3 -B "$TOP/regress/cluster/nodes.py" $((5 * LIMIT)) \
    <"$TOP/regress/cluster/programs/revoked.py" || fail "see above"
must_trees_equal .
dfsctl 2 verify || fail "see above"
