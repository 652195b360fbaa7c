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

# members.sh: members come at the same time, are somewhere else, and are replaced by one
# command; what would harm the cluster is refused with the reason.

. "$(dirname "$0")/../lib.sh"
cluster_up 5 -f 0

ctl start 1 2 3 4 5 || fail "start"
dfsctl 1 init prod && ctl wait 1 || fail "init"
echo kept >"$(mnt 1)/file" || fail "write"
refused 1 "no other voter stores file data" leave
refused 1 "the node is up: only a node that is down" remove 1
refused 1 "no such node" remove 9

# Two at the same time.
one=$(dfsctl 1 token) && other=$(dfsctl 1 token) || fail "token"
dfsctl 2 join "$one" >"$CLUSTER/out.2" 2>&1 &
joins=$!
dfsctl 3 join "$other" || fail "join"
wait "$joins" || fail "$(cat "$CLUSTER/out.2")"
NODE_LIST="1 2 3"
votes() { [ "$(dfsctl 1 show peers | grep -cE " (leader|follower) ")" -eq "$1" ]; }
must_within "$LIMIT" votes 3
must_trees_equal .

# A majority is there, whatever somebody thinks.
echo prod | dfsctl 1 recover >"$CLUSTER/says" 2>&1 && fail "recover with a majority"
grep -q "a majority is up" "$CLUSTER/says" || fail "$(cat "$CLUSTER/says")"

# The others are told where one is that is down.  Either may have been first.
three=$(dfsctl 3 status | sed -n '1s/^node \([0-9]*\),.*/\1/p')
ctl kill 3 || fail "kill"
sees() { dfsctl "$1" show peers | grep -q "$2"; }
must_within "$LIMIT" sees 1 "^ *$three .* down\$"
must_within "$LIMIT" dfsctl 1 address "$three" 192.0.2.33 7401
must_within "$LIMIT" sees 2 "^ *$three 192.0.2.33:7401 "

# Its disk is lost: one command there, with what another one says.
has_token() { token=$(dfsctl 1 token "$three"); }
must_within "$LIMIT" has_token
must_within "$LIMIT" votes 2
rm -rf "$CLUSTER/n3/db"
ctl start 3 || fail "start"
dfsctl 3 join "$token" || fail "join in place of $three"
must_within "$LIMIT" votes 3
sees 1 "^ *$three " && fail "node $three is still there"
[ "$(cat "$(mnt 3)/file")" = kept ] || fail "another tree"

# A node with a name for its cluster joins no other.
token=$(dfsctl 1 token) || fail "token"
ctl stop 4 || fail "stop"
{ echo 'cluster "other"'; cat "$CLUSTER/n4/conf"; } >"$CLUSTER/conf" &&
    cat "$CLUSTER/conf" >"$CLUSTER/n4/conf" || fail "conf"
ctl start 4 || fail "start with a name"
refused 4 "of cluster prod, dfsd.conf has other" join "$token"

# Without a majority nobody comes, and the token is good for later.
ctl kill 2 3 || fail "kill"
no_quorum() { ! dfsctl 1 status >/dev/null; }
must_within "$LIMIT" no_quorum
refused 5 . join "$token"
refused 1 . token
ctl start 2 3 && ctl wait 1 2 3 || fail "not current"
ctl stop 5 && cp -Rp "$CLUSTER/n5/db" "$CLUSTER/copy" && ctl start 5 ||
    fail "copy"
dfsctl 5 join "$token" || fail "join after all"
must_within "$LIMIT" votes 4
five=$(dfsctl 5 status | sed -n '1s/^node \([0-9]*\),.*/\1/p')

# Who comes from the same image as a member is not taken for it.
token=$(dfsctl 1 token) || fail "token"
ctl stop 4 && rm -rf "$CLUSTER/n4/db" && mv "$CLUSTER/copy" "$CLUSTER/n4/db" ||
    fail "copy"
sed 1d "$CLUSTER/n4/conf" >"$CLUSTER/conf" &&
    cat "$CLUSTER/conf" >"$CLUSTER/n4/conf" || fail "conf"
ctl start 4 || fail "start the copy"
refused 4 "has or had this data directory" join "$token"

# One that is cut off goes on with its lock for a while, also when it is removed.
now='perl -MTime::HiRes=time -e "print int(time * 1000), qq(\n)"'
dfsctl 5 lock /file \
    sh -c "while :; do $now >>'$CLUSTER/has'; sleep 0.05; done" &
holder=$!
must_within "$LIMIT" [ -s "$CLUSTER/has" ]
ctl cut 5 || fail "cut"
is_removed() {
	dfsctl 1 remove "$five" >"$CLUSTER/says" 2>&1 ||
	    grep -q "no such node" "$CLUSTER/says"
}
must_within "$LIMIT" is_removed
dfsctl 1 lock /file sh -c "$now >'$CLUSTER/gets'" || fail "lock"
wait $holder
[ "$(tail -n 1 "$CLUSTER/has")" -le "$(cat "$CLUSTER/gets")" ] ||
    fail "two nodes have had the lock"

# It is told, and makes no cluster of its own.
ctl heal && ctl stop 5 && ctl start 5 || fail "start"
is_told() { grep -q "no member any more" "$(ctl log 5)"; }
must_within "$LIMIT" is_told
echo prod | dfsctl 5 recover >"$CLUSTER/says" 2>&1 && fail "recover when removed"
grep -q "no member any more" "$CLUSTER/says" || fail "$(cat "$CLUSTER/says")"
if grep -i 'panicked\|diverged from this node' "$CLUSTER"/n*/log; then
	fail "see above"
fi
