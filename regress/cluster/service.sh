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

# service.sh: the group of the control socket, a listen address that comes up late, and a limit
# on the address space.

# shellcheck source=regress/lib.sh
. "$(dirname "$0")/../lib.sh"
command -v setpriv >/dev/null || skip "no setpriv"
cluster_up 1
CONF=$(ctl conf 1) SOCKET=$(ctl sock 1)
cp "$BIN/dfsctl" "$CONF" "$CLUSTER" || exit 1

# configure STATEMENT: adds it to the original configuration.
configure() { { cat "$CLUSTER/conf" && echo "$1"; } >"$CONF"; }
# as_member GROUP WORD ...
as_member() {
	group=$1
	shift
	setpriv --reuid=65534 --regid=65534 --groups="$(getent group "$group" | cut -d : -f 3)" \
	    "$CLUSTER/dfsctl" -s "$SOCKET" "$@" 2>&1
}
# admits GROUP OTHER: only the first may connect, and it may change nothing.
admits() {
	must_within "$LIMIT" as_member "$1" status
	as_member "$1" health -pt 60 | grep -q ' reporting=1;' || fail "health as $1"
	as_member "$1" reload | grep -q "need root privileges" || fail "reload as $1"
	as_member "$2" status | grep -q "Permission denied" || fail "group $2 may connect"
}

configure "socket group daemon"
dfsctl 1 reload || fail "reload"
admits daemon root

# The group learns no name in a private directory, and no command.
private=$(mnt 1)/private
mkdir -m 700 "$private" "$private/limited" "$(mnt 1)/www" "$CLUSTER/www" || fail "mkdir"
ln -s /outside "$private/secret-link" || fail "ln"
dfsctl 1 quota -i 77 /private/limited || fail "quota"
configure "socket group daemon
discover command \"true secret-word\"
mount \"$CLUSTER/www\" { subtree /www }
hook h { on change /private
run true
user root }"
dfsctl 1 restart || fail "restart"
mv "$(mnt 1)/www" "$private/secret-site" || fail "mv"
root_sees() { name=$1 && shift && dfsctl 1 "$@" | grep -q "secret-$name"; }
# hides NAME WORD ...
hides() {
	must_within "$LIMIT" root_sees "$@"
	shift
	as_member daemon "$@" >"$CLUSTER/out"
	grep -q "only root sees" "$CLUSTER/out" || fail "$*: $(cat "$CLUSTER/out")"
	! grep secret- "$CLUSTER/out" || fail "$*"
}
hides link health
hides site -j status
hides word show discovery
for name in secret-link secret-link/below missing; do
	as_member daemon quota "$private/$name" >/dev/null || fail "quota tells about $name"
done
as_member daemon quota /private/limited/missing | grep -q " 77" || fail "the wrong quota"
as_member daemon quota /missing && fail "quota of a missing public path"
dfsctl 1 quota /private/missing && fail "quota of a missing path, as root"

configure "socket group no-such-group"
refused 1 "no such group" reload
refused 1 "no such group" restart
admits daemon root
configure "socket group bin"
dfsctl 1 restart || fail "restart"
admits bin daemon
configure ""
dfsctl 1 reload || fail "reload"
admits root bin
ctl stop 1 || fail "stop"

sed '/^mount/,$d' "$CLUSTER/conf" >"$CONF"
ctl exec 1 timeout "$LIMIT" prlimit --as=$((16 << 30)) "$BIN/dfsd" -df "$CONF" >"$CLUSTER/out" 2>&1
grep -q "cannot map 65536 MiB of address space" "$CLUSTER/out" || fail "$(cat "$CLUSTER/out")"

[ "$(ctl exec 1 readlink /proc/self/ns/net)" != "$(readlink /proc/self/ns/net)" ] ||
    skip "a late address: no network namespace"
# "ctl start" would restore the node's usual address.
address=$(ctl addr 1 | sed 's/[0-9]*$/200/')
sed "s/^listen on [^ ]*/listen on $address/" "$CLUSTER/conf" >"$CONF"
export DFSD_WAIT_ADDRESS=1
ctl start 1 &
starting=$!
must_within "$LIMIT" grep -q "no interface has this address" "$(ctl log 1)"
ctl exec 1 ip address add "$address/24" dev eth0 || fail "ip address add"
wait "$starting" || fail "start"
ctl wait 1 || fail "the node stays down"
