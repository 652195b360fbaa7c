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

# remount.sh: when raftd restarts for init and join, its mounts and their fused stay,
# and no dead mount is left, also where those cannot be unmounted.

. "$(dirname "$0")/../lib.sh"
cluster_up 2 -f 0

# Node 1 treats dead mounts as on OpenBSD.
DFSD_LEAVES_DEAD=1 ctl start 1 || fail "start"
ctl start 2 || fail "start"

dfsctl 1 status >"$CLUSTER/status"
grep -q "in no cluster" "$CLUSTER/status" || fail "$(cat "$CLUSTER/status")"
grep -E "no quorum|version" "$CLUSTER/status" && fail "status before init"

fuseds() { for n in 1 2; do ctl pids "$n" | grep '^fused '; done; }
before=$(fuseds)
dfsctl 1 init prod || fail "init"
echo hello >"$(mnt 1)/file" || fail "write"
dfsctl 2 join "$(dfsctl 1 token)" || fail "join"
[ "$(cat "$(mnt 2)/file")" = hello ] || fail "read"
[ "$(fuseds)" = "$before" ] || fail "a fused was replaced"

for n in 1 2; do
	grep -E "fatal|lost child" "$(ctl log "$n")" && fail "node $n: see above"
	[ "$(mount | grep -c " on $(mnt "$n") ")" -eq 1 ] ||
	    fail "node $n: $(mount | grep " on $(mnt "$n") ")"
done
