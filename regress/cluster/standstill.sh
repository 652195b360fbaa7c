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

# standstill.sh: the log that is kept for a dead node fills the disks of the majority.
# No call fails, and the node resyncs when it returns.

LC_ALL=C
export LC_ALL
. "$(dirname "$0")/../lib.sh"
# Six segments of the log, the reserve, and some room.
SIZE=${SIZE:-480}
# The limit is more than the log comes to there, so that nobody is given up.
cluster_up 3 -g 'reserve 64M' -g 'log limit 400M'
disks_up 2048 "$SIZE" "$SIZE"

random_file "$CLUSTER/data" 4096
put "$CLUSTER/data" "$(mnt 2)/data" || fail "write"
ctl kill 1 || fail "kill"

# Each takes room in the log and none in the tree, until there is none.
python3 -B - "$(mnt 2)/data" "$SIZE" >"$CLUSTER/last" <<'EOF' || fail "see above"
import os, sys

fd, count = os.open(sys.argv[1], os.O_RDWR), (int(sys.argv[2]) << 20) // 60_000
for n in range(1, count + 1):
    os.setxattr(fd, "user.n", str(n).encode().ljust(60_000))
    os.fsync(fd)
print(count)
EOF
grep -q 'stalled until space' "$CLUSTER"/n[23]/log || fail "no log has filled its disk"
# Whoever leads then knows of nobody what he has.
for n in 2 3; do
	ctl kill "$n" || fail "kill"
	ctl start "$n" || fail "start"
done

ctl start 1 || fail "start"
must_within "$LIMIT" all_current
grep -q 'resync: complete' "$CLUSTER/n1/log" || fail "no resync"
for n in $NODE_LIST; do
	python3 -B - "$(mnt "$n")/data" "$(cat "$CLUSTER/last")" <<'EOF' ||
import os, sys

got, last = int(os.getxattr(sys.argv[1], "user.n")), int(sys.argv[2])
assert got == last, (got, last)
EOF
	    fail "node $n: see above"
	must_within "$LIMIT" put "$CLUSTER/data" "$(mnt "$n")/new.$n"
done
must_trees_equal .
if grep -il panicked "$CLUSTER"/n*/log; then
	fail "a panic in the log"
fi
