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

# rotany.sh: a bit changes anywhere on the disk of one node, in its log, its database or
# its files.  It is mended, or harmless, and nobody reads a wrong byte.
#
#	ROUNDS=number	bits (6)
#	SEED=number	which
#
# Needs a disk.

. "$(dirname "$0")/../lib.sh"
cluster_join 3 -g "scrub 1G every 1s"
ROUNDS=${ROUNDS:-6}
SEED=${SEED:-1}
echo "SEED=$SEED"

random_file "$CLUSTER/data" 500
mkdir "$(mnt 1)/d" || fail "mkdir"
for n in $(count_to 100); do
	put "$CLUSTER/data" "$(mnt 1)/d/large.$n" || fail "write"
	echo "$n" >"$(mnt 1)/d/small.$n" || fail "write"
done
must_trees_equal .
tree_sum "$(mnt 1)/d" >"$CLUSTER/want"

# Of a file in such a directory, where it is not empty.
flip() {
	python3 -c '
import os, random, sys
where, seed = sys.argv[1:]
random.seed(int(seed))
files = []
for dir, _, names in os.walk(where):
    for name in names:
        path = os.path.join(dir, name)
        if os.path.getsize(path) > 0 and "lock" not in name:
            files.append(path)
while True:
    path = random.choice(sorted(files))
    with open(path, "r+b") as f:
        at = random.randrange(os.path.getsize(path))
        f.seek(at & ~4095)
        if not any(f.read(4096)):
            continue
        f.seek(at)
        byte = f.read(1)[0] ^ 1 << random.randrange(8)
        f.seek(at)
        f.write(bytes([byte]))
    print(path, at)
    break
' "$@" || fail "flip"
}
# Nobody may ever see anything else than an error or what was written.
is_right() {
	tree_sum "$(mnt 3)/d" >"$CLUSTER/got" 2>/dev/null &&
	    cmp -s "$CLUSTER/want" "$CLUSTER/got" && return
	grep -vxFf "$CLUSTER/want" "$CLUSTER/got" >>"$CLUSTER/wrong"
	return 1
}
is_mended() { is_right && dfsctl 3 status; }
for round in $(count_to "$ROUNDS"); do
	set -- wal meta data
	shift $((round % 3))
	echo "$round" >"$(mnt 1)/round" || fail "write"
	case $((round % 2)) in
	0)	ctl stop 3 ;;
	1)	ctl kill 3 ;;
	esac || fail "stop"
	flip "$CLUSTER/n3/db/$1" $((SEED + round))
	ctl start 3 || fail "start"
	must_within $((2 * LIMIT)) is_mended
done
# What nobody has read is found as well, some time.
must_within $((2 * LIMIT)) dfsctl 1 verify
[ ! -s "$CLUSTER/wrong" ] ||
    fail "read, and never written: $(head -n 3 "$CLUSTER/wrong")"
if grep -i 'diverged from this node' "$CLUSTER"/n*/log; then
	fail "see above"
fi
