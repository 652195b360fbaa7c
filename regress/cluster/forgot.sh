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

# forgot.sh: nodes that have come by tokens lose their log, or their database, to the
# disk; they come back by themselves, as other members, with what is left.

. "$(dirname "$0")/../lib.sh"
cluster_join 3

votes() { dfsctl 1 status | grep -q "^[* ] *$1 .* up\$"; }
is_no_more() { ! dfsctl 1 status | grep -q "^[* ] *$1 "; }
says() { grep -q "$2" "$CLUSTER/n$1/log"; }

random_file "$CLUSTER/data" 3000
for n in $(count_to 30); do
	put "$CLUSTER/data" "$(mnt 1)/large.$n" || fail "write"
	echo "$n" >"$(mnt 1)/small.$n" || fail "write"
done
must_trees_equal .
writer busy "$(mnt 1)"

# Its log is gone.
ctl kill 2 || fail "kill"
rm -rf "$CLUSTER/n2/db/wal"
mkdir -m 700 "$CLUSTER/n2/db/wal" && chown _dfsd:_dfsd "$CLUSTER/n2/db/wal" || fail "wal"
ctl start 2 || fail "start without a log"
must_within "$LIMIT" votes 4
must_within "$LIMIT" is_no_more 2
ctl wait 2 || fail "not current without a log"
says 2 "rejoining with a new node ID" || fail "$(tail "$CLUSTER/n2/log")"

# Nothing of its database can be read.
ctl stop 3 || fail "stop"
dd if=/dev/urandom of="$CLUSTER/n3/db/meta/data.mdb" bs=4096 count=64 conv=notrunc \
    2>/dev/null || fail "dd"
ctl start 3 || fail "start without a database"
must_within "$LIMIT" votes 5
must_within "$LIMIT" is_no_more 3
ctl wait 3 || fail "not current without a database"
# What it has taken has checksums at once.
ino=$(ls -i "$(mnt 3)/large.7" | awk '{ print $1 }') && ctl stop 3 || fail "stop"
printf xxxxxxxx | dd of="$CLUSTER/n3/db/data/$(printf '%02x/%x' $((ino % 256)) "$ino")" \
    bs=1 seek=2000000 conv=notrunc 2>/dev/null || fail "dd"
ctl start 3 && ctl wait 3 || fail "not current"
cmp "$CLUSTER/data" "$(mnt 3)/large.7" || fail "read, and never written"
writer_goes_on busy 20
writers_stop
writer_no_error busy
must_trees_equal .
dfsctl 3 verify || fail "see above"
[ ! -e "$CLUSTER/n3/db/meta.bad" ] || fail "the old database is left"

# Who was lost for good is, and one goes on alone.
ctl kill 2 3 || fail "kill"
is_lost() { ! dfsctl 1 status >/dev/null; }
must_within "$LIMIT" is_lost
echo other | dfsctl 1 recover >"$CLUSTER/out" 2>&1 && fail "recover another cluster"
sees_down() { [ "$(dfsctl 1 status | grep -c " down\$")" = 2 ]; }
must_within "$LIMIT" sees_down
echo test | dfsctl 1 recover >"$CLUSTER/out" 2>&1 || fail "$(tail -n 1 "$CLUSTER/out")"
for moment in 0.1 0.3 0.9; do
	sleep "$moment"
	ctl kill 1 && ctl start 1 || fail "killed while it recovers"
done
ctl wait 1 || fail "not current alone"
writer_kept busy "$(mnt 1)" || fail "see above"
echo alone >"$(mnt 1)/alone" || fail "write alone"
is_known() { dfsctl 1 show recoveries | grep "without node 4, 5"; }
must_within "$LIMIT" is_known
refusals() { grep -c "refused: handshake: not a member" "$CLUSTER/n1/log"; }
were=$(refusals)
ctl start 2 3 || fail "start"
is_refused() { [ "$(refusals)" -gt "$were" ]; }
must_within "$LIMIT" is_refused
ctl stop 2 && rm -rf "$CLUSTER/n2/db" && ctl start 2 || fail "start with nothing"
dfsctl 2 join "$(dfsctl 1 token)" && ctl wait 2 || fail "join again"
[ "$(cat "$(mnt 2)/alone")" = alone ] || fail "another tree"
if grep -i 'panicked\|diverged from this node' "$CLUSTER"/n*/log; then
	fail "see above"
fi
