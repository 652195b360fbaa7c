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

# slowfile.sh: every change of one backing file hangs on all nodes.  Only its readers and heavy
# writers wait, and they never get old data.  Other files, locks and the leader are unaffected.
# dfsctl health reports the queue.

# shellcheck source=regress/lib.sh
. "$(dirname "$0")/../lib.sh"
command -v strace >/dev/null || skip "no strace"
# The calls that are meant to wait must outlast the test.
cluster_up 3 -o "timeout 600"
for n in $NODE_LIST; do
	mount_more "$n" "$CLUSTER/n$n/hasty" "timeout 3"
done

python3 -B "$TOP/regress/cluster/nodes.py" $((3 * LIMIT)) \
    <"$TOP/regress/cluster/programs/slowfile.py" || fail "see above"
must_trees_equal .
