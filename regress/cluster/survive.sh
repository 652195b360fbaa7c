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

# survive.sh: working directories, bind mounts, open files, locks and lock waits outlast the death
# of raftd, of fused (from Linux 6.9) and of both, dfsctl restart and a resync.

# shellcheck source=regress/lib.sh
. "$(dirname "$0")/../lib.sh"
[ "$(uname -s)" = Linux ] || skip "needs mount namespaces and cluster-wide locks"
cluster_up 3 -g "lock lease 3600" -o "timeout $((2 * LIMIT))" -o "ahead no"
private_programs
takes_over || echo "SKIPPED: $NAME: the death of fused: needs Linux 6.9"

# --- locks and unlinked files are freed when their holder or their mount ends
python3 -B "$TOP/regress/cluster/nodes.py" $((5 * LIMIT)) \
    <"$TOP/regress/cluster/programs/survive_freeing.py" || fail "freeing"

# --- changes made while raftd was down reach the kernel's caches
python3 -B "$TOP/regress/cluster/nodes.py" $((5 * LIMIT)) \
    <"$TOP/regress/cluster/programs/survive_caches.py" || fail "remote changes"

# --- everything that a program can hold
for n in $NODE_LIST; do
	mount_more "$n" "$CLUSTER/n$n/snap" "snapshots yes"
done
python3 -B "$TOP/regress/cluster/nodes.py" $((10 * LIMIT)) \
    <"$TOP/regress/cluster/programs/survive_held.py" || fail "survival"

# --- dfsctl restart and the configuration; an expired lease
python3 -B "$TOP/regress/cluster/nodes.py" $((5 * LIMIT)) \
    <"$TOP/regress/cluster/programs/survive_restart.py" || fail "restart"
must_trees_equal .
dfsctl 1 verify || fail "see above"
