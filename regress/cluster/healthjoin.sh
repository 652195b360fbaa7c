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

# healthjoin.sh: dfsctl health while a cluster grows from nothing to two nodes and a witness.

# shellcheck source=regress/lib.sh
. "$(dirname "$0")/../lib.sh"
# shellcheck source=regress/cluster/lib/health.lib
. "$TOP/regress/cluster/lib/health.lib"
cluster_up 3 -f 0
grep -q '^net=netns' "$CLUSTER/cluster" || skip "no network namespaces"

ctl start 1 2 3 || fail "start"
reports 1 2 "critical: this node: in no cluster: use dfsctl init or dfsctl join$"
dfsctl 1 init prod || fail "init"
reports 1 0 "notice: cluster: no redundancy: node 1 is the only voter: join two more machines"

random_file "$CLUSTER/data" 16384
put "$CLUSTER/data" "$(mnt 1)/data" || fail "write"
ctl slow 4 2 || skip "no tbf queueing discipline"
dfsctl 2 join "$(dfsctl 1 token)" &
joiner=$!
reports 1 1 "warning: node 2: resync: copying.*: wait; see dfsctl show sync$"
ctl heal || fail "heal"
wait $joiner || fail "join"
reports 2 1 "warning: cluster: no redundancy: both voters, node 1, 2, are needed: join a third voter"

{ ctl stop 3 && sed -i '/^mount/,$d' "$(ctl conf 3)" && ctl start 3; } || fail "start"
dfsctl 3 join -w "$(dfsctl 1 token)" || fail "join"
all_well 3

# Node 2 needs half a minute for these entries.
must_within "$LIMIT" dfsctl 1 transfer 1
ctl slow 4 2 || fail "slow"
dd if="$CLUSTER/data" of="$(mnt 1)/more" bs=64k oflag=sync 2>/dev/null || fail "write"
reports 1 1 "warning: node 2: lagging: [0-9]* log entries behind: wait"
ctl heal || fail "heal"
all_well 1

ctl kill 2 || fail "kill"
reports 3 2 "critical: cluster: no redundancy: only node 1 has current file data: bring node 2 back into service$"
ctl start 2 || fail "start"
all_well 2
