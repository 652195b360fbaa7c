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

# mistakes.sh: membership commands refuse a disk that is too small and an address that cannot
# work, warn of two voters, and list and revoke tokens.

# shellcheck source=regress/lib.sh
. "$(dirname "$0")/../lib.sh"
cluster_up 4 -f 0
grep -q '^net=netns' "$CLUSTER/cluster" || skip "no network namespaces"

TWO="warning: .*two voters survive no failure"
subnet=$(ctl addr 1 | sed 's/\.[0-9]*\(:.*\)*$//')

# runs N WORD...: the command succeeds.  said and printed search its stderr and stdout.
runs() {
	dfsctl "$@" >"$CLUSTER/out" 2>"$CLUSTER/says" || fail "$*: $(cat "$CLUSTER/says")"
}
said() { grep -q "$1" "$CLUSTER/says" || fail "no \"$1\" in: $(cat "$CLUSTER/says")"; }
said_nothing() { [ ! -s "$CLUSTER/says" ] || fail "unexpected: $(cat "$CLUSTER/says")"; }
printed() { [ "$(cat "$CLUSTER/out")" = "$1" ] || fail "not \"$1\": $(cat "$CLUSTER/out")"; }
members() { [ "$(dfsctl 1 show peers | sed 1d | wc -l)" -eq "$1" ]; }
tokens() { dfsctl "$1" show tokens | awk 'NR > 1 { print $1 }'; }
new_token() { token=$(dfsctl "$1" token) || fail "no token"; }
resize() { mount -o "remount,size=$2m" "$CLUSTER/n$1/db" || fail "remount"; }
used() { df -m "$CLUSTER/n$1/db" | awk 'NR == 2 { print $3 }'; }
# leave_free N MB: shrinks the disk, once the log has its three segments.
has_segments() { [ "$(used "$1")" -ge 192 ] && [ -z "$(find "$CLUSTER/n$1/db" -name new)" ]; }
leave_free() {
	must_within "$LIMIT" has_segments "$1"
	resize "$1" $(($(used "$1") + $2))
}
# listens N ADDRESS: restarts the node with that "listen on".
listens() {
	ctl stop "$1" || fail "stop"
	sed -i "s/^listen on [^ ]*/listen on $2/" "$(ctl conf "$1")" || fail "conf"
	ctl start "$1" || fail "start"
}

for n in 1 2 3 4; do
	mkdir -p "$CLUSTER/n$n/db" || exit 1
	DISKFS=tmpfs disk_mount "$n" 2048 || skip "no tmpfs"
done
ctl start 1 2 3 4 || fail "start"
port=$(sed -n 's/^listen on .* port //p' "$(ctl conf 1)")

echo "init"
refused 1 "address required" init prod 0.0.0.0
refused 1 "multicast address" init prod 224.0.0.1
refused 1 "broadcast address" init prod 255.255.255.255
refused 1 "link-local address" init prod fe80::1
refused 1 "dfsd listens on $subnet.1 only" init prod 127.0.0.1
listens 1 0.0.0.0
refused 1 "listen on ::" init prod fd00::1
# Behind NAT the address of another machine can be right.
runs 1 init prod "$subnet.2"
said "warning: .*cannot reach itself.*dfsctl address 1"
printed "node 1 of cluster prod"
must_within "$LIMIT" dfsctl 1 address 1 "$subnet.1" "$port"
listens 4 0.0.0.0
runs 4 init other "$subnet.4"
said_nothing
ctl stop 4 || fail "stop"
rm -rf "$CLUSTER/n4/db/"*
ctl start 4 || fail "start"

echo "a disk that is too small"
yes | dd of="$(mnt 1)/data" bs=1M count=48 iflag=fullblock conv=fsync status=none ||
    fail "write"
new_token 1
leave_free 2 40
refused 2 "disk too small: needs 11[0-9] MB, has [0-9][0-9] MB" join "$token"
members 1 || fail "a refused node is a member"
dfsctl 2 status | grep -q "in no cluster" || fail "a refused node has changed"
resize 2 600
runs 2 join "$token"
said "warning: .*shrinks the file system from 1[0-9][0-9][0-9] MB to [0-9][0-9][0-9] MB"
said "$TWO"
printed "node 2 of cluster prod"
resize 2 2048

echo "a disk that fills during the copy"
new_token 1
leave_free 3 30
refused 3 "disk full: [0-9]* of 48 MB copied.*dfsctl remove 3" join -f "$token"
refused 3 "stop dfsd.*dfsctl remove 3" leave
sees_resync() { dfsctl 1 remove 3 2>&1 | grep -q "is up and in a resync"; }
must_within "$LIMIT" sees_resync
ctl stop 3 || fail "stop"
runs 1 remove 3
said "$TWO"
printed ok
rm -rf "$CLUSTER/n3/db/"*
resize 3 2048
ctl start 3 || fail "start"
# The other way out is more space.
new_token 1
leave_free 3 30
refused 3 "disk full" join -f "$token"
resize 3 2048
ctl wait 3 || fail "not current"
cmp "$(mnt 1)/data" "$(mnt 3)/data" || fail "another file"
votes() { [ "$(dfsctl 1 show peers | grep -cE " (leader|follower) ")" -eq "$1" ]; }
must_within "$LIMIT" votes 3

echo "a log limit that exceeds the disk"
echo "log limit 4G" >>"$(ctl conf 1)"
runs 1 reload
said "warning: .*keeping the old log limit and reserve"
sed -i '/^log limit 4G/d' "$(ctl conf 1)" || fail "conf"
runs 1 reload
said_nothing

# From here on the third machine is node 4.
echo "address"
refused 1 "unspecified address" address 4 0.0.0.0
refused 1 "unspecified address" address 4 ::
refused 1 "multicast address" address 4 ff02::1
refused 1 "multicast address" address 4 ::ffff:224.0.0.1
refused 1 "broadcast address" address 4 255.255.255.255
refused 1 "link-local address" address 4 fe80::1
refused 1 "not a port number" address 4 "$subnet.3" 0
refused 1 "loopback address" address 4 127.0.0.1
refused 1 "address of node 1" address 4 "$subnet.1" "$port"
refused 1 "address of node 2" address 4 "$subnet.2" "$port"
runs 1 address 4 "$subnet.3" "$port"
said_nothing

echo "tokens"
[ -z "$(tokens 1)" ] || fail "a used token is listed"
refused 2 "used already" revoke "$token"
grep "$token" "$CLUSTER/says" && fail "an error message has the token"
refused 2 "no such token" revoke 0123456789abcdef
refused 2 "not a token or a token ID" revoke 0123
new_token 1
first=$token
id=$(tokens 2)
dfsctl 3 show tokens | grep -Eq "^$id +(00:5.:..|01:00:00) +-\$" || fail "$(dfsctl 3 show tokens)"
dfsctl 3 -j show tokens |
    grep -q "^{\"tokens\":\[{\"id\":\"$id\",\"expires\":[0-9]*,\"replaces\":null,\"issuer\":1,\"issuer_name\":\"[^\"]*\"}\]}\$" ||
    fail "$(dfsctl 3 -j show tokens)"
case $first in *"$id"*) fail "the ID is part of the token" ;; esac
new_token 2
second=$token
new_token 1
runs 3 revoke "$id"
runs 3 revoke "$id"
runs 1 revoke "$second"
printed ok
ctl kill 1 2 3 || fail "kill"
ctl start 1 2 3 || fail "start"
ctl wait 1 2 3 || fail "not current"
[ "$(tokens 2 | wc -l)" -eq 1 ] || fail "$(dfsctl 2 show tokens)"
refused 4 "token: revoked" join "$first"
refused 4 "token: revoked" join "$second"

echo "join from a loopback address"
listens 4 127.0.0.1
refused 4 "loopback address" join "$token"

echo "two voters"
runs 1 demote 4
said "$TWO"
printed ok
runs 1 demote 2
said_nothing
runs 1 promote 2
said "$TWO"
runs 1 promote 4
said_nothing

echo "a witness needs no room for file data"
ctl stop 4 || fail "stop"
sed -i '/^mount/,$d' "$(ctl conf 4)" || fail "conf"
listens 4 "$subnet.4"
refused 4 "a witness needs 4096 MB.*has 1[0-9][0-9][0-9] MB" join -w "$token"
ctl stop 4 || fail "stop"
echo "log limit 256M" >>"$(ctl conf 4)"
ctl start 4 || fail "start"
fallocate -l 400M "$(mnt 1)/large" || fail "fallocate"
leave_free 4 300
refused 4 "disk too small" join "$token"
runs 4 join -w "$token"
said_nothing
rm "$(mnt 1)/large" || fail "rm"
runs 4 leave
said_nothing

echo "token for a lost node"
ctl kill 3 || fail "kill"
must_within "$LIMIT" members 3
runs 1 token 4
said "node 4: removed permanently"
said "$TWO"
token=$(cat "$CLUSTER/out")
dfsctl 2 show tokens | grep -q " 4\$" || fail "$(dfsctl 2 show tokens)"
rm -rf "$CLUSTER/n3/db/"*
ctl start 3 || fail "start"
runs 3 join "$token"
said_nothing

echo "join at the address of a member that is down"
ctl kill 3 || fail "kill"
rm -rf "$CLUSTER/n3/db/"*
ctl start 3 || fail "start"
new_token 1
runs 3 join "$token"
said "warning: .*address of node 6, which is down"
runs 1 remove 6
runs 3 leave
said "$TWO"
printed ok

echo "token for a static member"
ctl -x down || fail "down"
cluster_up 3
ctl stop 3 || fail "stop"
runs 1 token 3
said "was a static member: remove its peer statement"
token=$(cat "$CLUSTER/out")
rm -rf "$CLUSTER/n3/db"
ctl start 3 || fail "start"
refused 3 "dfsd.conf has cluster, node and peer" join "$token"
