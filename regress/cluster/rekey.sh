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

# rekey.sh: dfsctl rekey under a writer and with a node down.  The old key is refused, and tokens
# end with their issuer's key or membership.

# shellcheck source=regress/lib.sh
. "$(dirname "$0")/../lib.sh"
cluster_join 3
ctl wait 1 2 3 || fail "not current"

has_logged() { grep -aq "$2" "$CLUSTER/n$1/log"; }
expect_issuers() {
	tokens=$(dfsctl 1 -N show tokens) || fail "show tokens"
	issuers=$(echo "$tokens" | awk 'NR > 1 { printf "%s", $1 }')
	[ "$issuers" = "$1" ] || fail "not the tokens of \"$1\": $tokens"
}

key=$CLUSTER/n2/db/key
cp "$key" "$CLUSTER/old.key" || fail "cp"
for n in 2 3; do
	dfsctl "$n" token >/dev/null || fail "token"
done

# A key that cannot be stored changes nothing.
mkdir "$key.new" || fail "mkdir"
dfsctl 2 rekey >"$CLUSTER/says" 2>&1 && fail "rekey without a key file"
grep -q "cannot store a new key" "$CLUSTER/says" || fail "$(cat "$CLUSTER/says")"
rmdir "$key.new" || fail "rmdir"
cmp "$key" "$CLUSTER/old.key" || fail "the key has changed"
expect_issuers 23

# Both remaining nodes are needed for the quorum, and one of them leads.
ctl stop 3 || fail "stop"
ctl wait 1 2 || fail "not current"
writer w "$(mnt 1)"
for n in 1 2 1; do
	dfsctl "$n" rekey >/dev/null 2>"$CLUSTER/says" || fail "$(cat "$CLUSTER/says")"
	grep -q "node 3: unreachable" "$CLUSTER/says" || fail "no warning about node 3"
	writer_goes_on w 2
done
writers_stop
writer_no_error w
must_within "$LIMIT" has_logged 2 "audit: .*: rekey: ok"
[ -n "$(find "$key" -perm 600)" ] || fail "mode: $(ls -l "$key")"
expect_issuers 3

# Node 3 knows none of the new keys, and is needed for the quorum.
ctl stop 2 || fail "stop"
ctl kill 1 || fail "kill"
ctl start 1 3 || fail "start"
ctl wait 1 3 || fail "node 3 has not returned"
writer_kept w "$(mnt 3)" || fail "files are missing"

# Node 3 has learned only from the log that node 2 has a new key.
cp "$key" "$CLUSTER/new.key" || fail "cp"
cp "$CLUSTER/old.key" "$key" || fail "cp"
ctl start 2 || fail "start"
for n in 1 3; do
	must_within "$LIMIT" has_logged "$n" "a key that dfsctl rekey has replaced"
done
ctl kill 2 || fail "kill"
cp "$CLUSTER/new.key" "$key" || fail "cp"
ctl start 2 || fail "start"
ctl wait 2 || fail "node 2 has not returned"

ctl stop 3 || fail "stop"
must_within "$LIMIT" dfsctl 1 -y remove 3
expect_issuers ""

# A node that a forced recovery has removed trusts the survivor, despite the survivor's new key.
recover() { echo test | dfsctl 1 recover; }
dfsctl 2 token >/dev/null || fail "token"
expect_issuers 2
ctl kill 2 || fail "kill"
must_within "$LIMIT" recover
must_within "$LIMIT" dfsctl 1 rekey
expect_issuers ""
ctl start 2 || fail "start"
must_within "$LIMIT" has_logged 2 "reports that this node was removed"
