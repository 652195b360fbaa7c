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

# resync.sh: a node that was away for longer than any log is kept takes the tree of
# the others, while these write, and wherever it is killed in that.  It fetches what
# has changed and not what it has.
#
# Needs a disk.

DFSD_DEAD_AFTER=2
export DFSD_DEAD_AFTER
. "$(dirname "$0")/../lib.sh"
KILLS=${KILLS:-3}
FILES=${FILES:-300}
cluster_up 3 -g 'log limit 256M'

lead=$(leader)
set -- $(others "$lead")
here=$1 away=$2
dir=$(mnt "$here")/d
mkdir "$dir" "$dir/small" || fail "mkdir"
random_file "$CLUSTER/random" 20000
split -b 40k -a 3 "$CLUSTER/random" "$dir/small/x" || fail "split"
for name in same changed cut longer gone; do
	put "$CLUSTER/random" "$dir/$name" || fail "write $name"
done
truncate -s 30M "$dir/holes" && echo end >>"$dir/holes" || fail "truncate"
must_trees_equal .

is_gone() { grep -q 'needs resync' "$CLUSTER"/n*/log; }
takes() { dfsctl "$away" status | grep -q "^alarm: resync: copying"; }
received() { ctl exec "$away" cat /proc/net/dev | awk '$1 == "eth0:" { print $2 }'; }
# One block in place, and what is not seen by its size.
change() { dd if="$CLUSTER/random" of="$1" bs=4k count=1 seek="$2" conv=notrunc 2>/dev/null; }

# The entry at the beginning of a node's log, and the last one.
first() { dfsctl "$1" show log | awk 'NR == 2 { print $1 }'; }
last() { dfsctl "$1" show log | awk 'NR == 2 { print $2 }'; }
ctl kill "$away" || fail "kill"
next=$(($(last "$here") + 1))
change "$dir/changed" 1234 && change "$dir/holes" 3000 || fail "change"
truncate -s 5000000 "$dir/cut" && truncate -s 10000000 "$dir/cut" || fail "cut"
put "$CLUSTER/random" "$dir/new" && cat "$dir/small/xaaa" >>"$dir/longer" &&
    rm "$dir/gone" "$dir/small/xaab" || fail "write"
fallocate -l 3M "$dir/room" 2>/dev/null
random_file "$CLUSTER/large" 30000
until is_gone && [ "$(first "$lead")" -gt "$next" ] && [ "$(first "$here")" -gt "$next" ]; do
	put "$CLUSTER/large" "$dir/large" || fail "write"
done
rm "$dir/large" || fail "rm"
writer busy "$(mnt "$here")"
# Files that end somewhere in a block, and elsewhere when they are fetched.
appends() {
	while [ ! -e "$CLUSTER/w.stop" ]; do
		for n in $(count_to 20); do
			echo "$n" >>"$dir/grows.$n"
		done
	done
}
head -c 5000 "$CLUSTER/random" >"$CLUSTER/some" || exit 1
for n in $(count_to 20); do
	put "$CLUSTER/some" "$dir/grows.$n" || fail "write"
done
appends &
WRITERS="$WRITERS $!"

# Killed as early as can be, and then later and later, as long as it takes the tree.
is_current() { dfsctl "$away" status >/dev/null 2>&1; }
takes_or_has() { takes || is_current; }
kills=0
while [ "$kills" -lt "$KILLS" ]; do
	ctl start "$away" || fail "start"
	must_within "$LIMIT" takes_or_has
	! is_current || break
	sleep "0.$kills"
	kills=$((kills + 1))
	ctl kill "$away" || fail "kill"
done
before=$(received)
is_current || ctl start "$away" || fail "start"
ctl wait "$away" || fail "not current"
grep -q "resync: complete" "$(ctl log "$away")" || fail "it had the log"
echo "$(($(received) - before)) bytes received since it was killed $kills times"
writer_goes_on busy 20
writers_stop
writer_no_error busy
must_trees_equal .
dfsctl "$away" verify || fail "see above"

# It counts again: without the other one.
ctl kill "$lead" || fail "kill"
must_within "$LIMIT" put "$CLUSTER/random" "$(mnt "$away")/again"
ctl start "$lead" && ctl wait "$lead" || fail "not current"
must_trees_equal .
if grep -i 'panicked\|diverged from this node\|wrong checksum\|corrupt on all' "$CLUSTER"/n*/log; then
	fail "see above"
fi
