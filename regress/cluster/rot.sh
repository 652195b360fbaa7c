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

# rot.sh: a disk changes bytes of files.  Nobody reads a wrong one, and the node gets
# the right ones from the others, also where nobody reads.
#
#	ROUNDS=number	bytes that are changed and read (30)

. "$(dirname "$0")/../lib.sh"
[ "$(uname -s)" = Linux ] || skip "needs posix_fadvise(2)"
cluster_up 3 -g "scrub 0"
ROUNDS=${ROUNDS:-30}

# backing N FILE: where node N has the contents.
backing() {
	ino=$(stat -c %i "$(mnt "$1")/$2") || fail "stat"
	printf '%s/n%s/db/data/%02x/%x\n' "$CLUSTER" "$1" $((ino % 256)) "$ino"
}
# flip FILE [OFFSET]: one bit of it, anywhere.
flip() {
	python3 -c '
import os, random, sys
with open(sys.argv[1], "r+b") as f:
    size = os.fstat(f.fileno()).st_size
    at = int(sys.argv[2]) if len(sys.argv) > 2 else random.randrange(size)
    f.seek(at)
    byte = f.read(1)[0] ^ 1 << random.randrange(8)
    f.seek(at)
    f.write(bytes([byte]))
' "$@" || fail "flip"
}
drop_pages() { dd if="$1" iflag=nocache count=0 status=none || fail "$1: dd"; }
is_mended() { cmp -s "$(backing "$1" "$2")" "$CLUSTER/$2"; }

random_file "$CLUSTER/small" 3
random_file "$CLUSTER/large" 3000
printf 'odd' >>"$CLUSTER/large"
for f in small large; do
	put "$CLUSTER/$f" "$(mnt 1)/$f" || fail "write"
	cmp "$CLUSTER/$f" "$(mnt 2)/$f" || fail "$f"
	dfsctl 3 get "/$f" >/dev/null || fail "$f"
done

# Those who read have the file open, or open it.
exec 3<"$(mnt 2)/large"
for round in $(count_to "$ROUNDS"); do
	for f in small large; do
		flip "$(backing 2 $f)"
		drop_pages "$(mnt 2)/$f"
		cmp "$CLUSTER/$f" "$(mnt 2)/$f" || fail "round $round: $f is wrong"
	done
	must_within "$LIMIT" is_mended 2 large
	must_within "$LIMIT" is_mended 2 small
done
# The last block, of which the file has three bytes.
flip "$(backing 2 large)" $((3000 * 1024 + 1))
drop_pages "$(mnt 2)/large"
cmp "$CLUSTER/large" "$(mnt 2)/large" || fail "the last block is wrong"
must_within "$LIMIT" is_mended 2 large
cmp "$CLUSTER/large" - <&3 || fail "the file that was open"
exec 3<&-
grep -q "megabyte [0-9]*: repaired" "$CLUSTER/n2/log" || fail "nobody has noticed"

# Somebody writes into a block that is wrong beside that.
for seek in 9000 8192; do
	flip "$(backing 3 large)" 8200
	for f in "$CLUSTER/large" "$(mnt 1)/large"; do
		printf 'written' |
		    dd of="$f" bs=1 seek="$seek" conv=notrunc 2>/dev/null ||
		    fail "write"
	done
	must_within "$LIMIT" is_mended 3 large
	cmp "$CLUSTER/large" "$(mnt 3)/large" || fail "large"
done

# The disk changes a block while the node is dead, and the log has changes of another part
# of that block: it is not what it was at the last checkpoint either way.
ctl stop 2 && ctl start 2 && ctl wait 2 || fail "stop"
for seek in 5000 2900000; do
	for f in "$CLUSTER/large" "$(mnt 1)/large"; do
		printf 'changed' |
		    dd of="$f" bs=1 seek="$seek" conv=notrunc 2>/dev/null ||
		    fail "write"
	done
done
must_within "$LIMIT" is_mended 2 large
ctl kill 2
flip "$(backing 1 large | sed 's,/n1/,/n2/,')" 6000
ctl start 2 && ctl wait 2 || fail "not current"
cmp "$CLUSTER/large" "$(mnt 2)/large" || fail "a replay has made it right"
must_within "$LIMIT" is_mended 2 large

# What nobody reads is found by itself.
flip "$(backing 1 large)"
flip "$(backing 1 small)"
sed -i 's/^scrub 0$/scrub 1G every 1s/' "$CLUSTER/n1/conf" && dfsctl 1 reload || fail "reload"
must_within "$LIMIT" is_mended 1 large
must_within "$LIMIT" is_mended 1 small

# It is killed while it mends.
for moment in 0.1 0.3 0.6 1.1; do
	for n in $(count_to 30); do
		flip "$(backing 1 large)"
	done
	sleep "$moment"
	ctl kill 1 && ctl start 1 && ctl wait 1 || fail "killed while it mends"
done
must_within "$LIMIT" is_mended 1 large
dfsctl 1 verify || fail "see above"
must_trees_equal .
