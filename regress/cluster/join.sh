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

# join.sh: a cluster begins with one node and grows by tokens, while somebody writes;
# tokens that are used or mangled let nobody in.

. "$(dirname "$0")/../lib.sh"
cluster_up 5 -f 0

says() { dfsctl "$1" status | grep -q "$2"; }
token() { dfsctl "$1" token || fail "no token"; }
# has_role N OF ROLE: node N sees that role of node OF.
has_role() { dfsctl "$1" status | grep -q "^[* ] *$2 .* $3 "; }
votes() { has_role "$1" "$2" follower || has_role "$1" "$2" leader; }

# The first node, which is in no cluster until somebody says so.
ctl start 1 || fail "start"
says 1 "in no cluster" || fail "$(dfsctl 1 status)"
refused 1 "in no cluster" token
refused 1 "in no cluster" leave
refused 1 "in no cluster" remove 2
refused 1 "in no cluster" quota
stat "$(mnt 1)/file" 2>/dev/null && fail "stat outside a cluster"
! grep "slow request" "$CLUSTER/n1/log" || fail "a call waits outside a cluster"
refused 1 "invalid cluster name" init "a b"
dfsctl 1 init prod || fail "init"
ctl wait 1 || fail "not current"
refused 1 "in cluster prod already: check the machine" init other

random_file "$CLUSTER/data" 300
mkdir "$(mnt 1)/d" || fail "mkdir"
for n in $(count_to 100); do
	put "$CLUSTER/data" "$(mnt 1)/d/$n" || fail "write"
	echo "$n" >"$(mnt 1)/d/small.$n" || fail "write"
done

# The second and the third, under a writer.
writer busy "$(mnt 1)"
ctl start 2 3 4 5 || fail "start"
two=$(token 1)
refused 1 "was made on this node" join "$two"
refused 2 "not a token" join "${two%?}"
refused 2 "not a token" join "$(echo "$two" | tr 01 10)"
dfsctl 2 join "$two" || fail "join"
ctl wait 2 || fail "not current"
refused 3 "used before" join "$two"
refused 2 "in cluster prod already" join "$two"
three=$(token 2)
must_within "$LIMIT" dfsctl 1 transfer 2
refused 3 "not a token" join - </dev/null
echo "$three" | dfsctl 3 join - || fail "join after a change of leader"
ctl wait 3 || fail "not current"
writer_goes_on busy 20
writers_stop
writer_no_error busy
echo "longest gap of the writer: $(writer_gap busy) ms"
for n in 1 2 3; do
	must_within "$LIMIT" votes "$n" 3
done
NODE_LIST="1 2 3"
must_trees_equal .
dfsctl 3 verify || fail "see above"

# Any of them can go, and all begin again.
ctl kill 1 || fail "kill"
must_within "$LIMIT" put "$CLUSTER/data" "$(mnt 3)/without"
sees_down() { dfsctl "$1" status | grep -q "^  *$2 .* down\$"; }
must_within "$LIMIT" sees_down 2 1
refused 2 "no majority" leave
ctl start 1 && ctl wait 1 || fail "not current"
ctl stop 1 2 3 && ctl start 1 2 3 && ctl wait 1 2 3 || fail "start of all"
must_trees_equal .

# One that only reads; its vote can be had, and taken back.
dfsctl 4 join -l "$(token 3)" || fail "join -l"
ctl wait 4 || fail "not current"
must_within "$LIMIT" has_role 1 4 learner
echo seen >"$(mnt 1)/seen" || fail "write"
[ "$(cat "$(mnt 4)/seen")" = seen ] || fail "the learner reads something else"
must_within "$LIMIT" dfsctl 1 promote 4
must_within "$LIMIT" votes 2 4
must_within "$LIMIT" dfsctl 2 demote 4
must_within "$LIMIT" has_role 2 4 learner
refused 1 "the node is up: only a node that is down" remove 4

# One leaves; its directory is no way back, and its number is not used again.
has_ended() { [ -z "$(ctl pids 2)" ]; }
leaves() { dfsctl 2 leave || has_ended; }
must_within "$LIMIT" leaves
must_within "$LIMIT" has_ended
refusals() {
	cat "$CLUSTER"/n[13]/log | grep -c "refused: handshake: not a member any more"
}
were=$(refusals)
ctl start 2 || fail "start"
is_refused() { [ "$(refusals)" -gt "$were" ]; }
must_within "$LIMIT" is_refused
must_within "$LIMIT" grep -q "this node was removed and is no member any more" "$CLUSTER/n2/log"
has_role 1 2 . && fail "node 2 is there again"
ctl stop 2 || fail "stop"
rm -rf "$CLUSTER/n2/db"
ctl start 2 || fail "start"
dfsctl 2 join "$(token 1)" || fail "join again"
must_within "$LIMIT" votes 1 5

# Two machines that have the tree, and a small one that has not.
ctl kill 3 || fail "kill"
must_within "$LIMIT" sees_down 1 3
removes() { dfsctl 1 remove 3 || ! has_role 1 3 .; }
must_within "$LIMIT" removes
refused 5 "has no file data to mount" join -w "$(token 1)"
ctl stop 5 || fail "stop"
sed '/^mount/,$d' "$CLUSTER/n5/conf" >"$CLUSTER/conf" &&
    cat "$CLUSTER/conf" >"$CLUSTER/n5/conf" || fail "conf"
ctl start 5 || fail "start"
dfsctl 5 join -w "$(token 1)" || fail "join -w"
put "$CLUSTER/data" "$(mnt 1)/witnessed" || fail "write"
must_within "$LIMIT" dfsctl 5 status
[ -z "$(find "$CLUSTER/n5/db/data" -type f)" ] || fail "the witness has contents"
must_within "$LIMIT" dfsctl 1 transfer 1
ctl kill 1 || fail "kill"
must_within "$LIMIT" put "$CLUSTER/data" "$(mnt 2)/by.two"
cmp "$CLUSTER/data" "$(mnt 2)/witnessed" || fail "contents"
ctl start 1 && ctl wait 1 || fail "not current"
NODE_LIST="1 2 4"
must_trees_equal .
dfsctl 1 verify || fail "see above"

# Two of three voters are lost for good, and the third lacks what the one that only reads
# has seen: not there, but here it goes on.
ctl kill 1 || fail "kill"
must_within "$LIMIT" put "$CLUSTER/data" "$(mnt 2)/last"
must_within "$LIMIT" cmp "$CLUSTER/data" "$(mnt 4)/last"
ctl kill 2 5 && ctl start 1 || fail "start"
is_left() {
	dfsctl 1 status >"$CLUSTER/out"
	grep -q "^  *4 .* up\$" "$CLUSTER/out" && [ "$(grep -c " down\$" "$CLUSTER/out")" = 2 ]
}
must_within "$LIMIT" is_left
echo prod | dfsctl 1 recover >"$CLUSTER/says" 2>&1 && fail "recover without the last entry"
grep -q "node 4 has a newer log" "$CLUSTER/says" ||
    fail "recover: $(cat "$CLUSTER/says")"
echo prod | dfsctl 4 recover || fail "recover"
ctl wait 4 || fail "not current alone"
cmp "$CLUSTER/data" "$(mnt 4)/last" || fail "what was acknowledged is lost"
echo alone >"$(mnt 4)/alone" || fail "write alone"
if grep -i 'panicked\|diverged from this node' "$CLUSTER"/n*/log; then
	fail "see above"
fi
