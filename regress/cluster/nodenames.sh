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

# nodenames.sh: nodes have names, which dfsctl shows and accepts, also when the node is dead.

# shellcheck source=regress/lib.sh
. "$(dirname "$0")/../lib.sh"
# Three static members.  Node 4 joins later.
cluster_up 4 -f 3

# shows N PATTERN WORD ...: the output of that command has a matching line.
shows() {
	shows_node=$1 shows_pattern=$2
	shift 2
	dfsctl "$shows_node" "$@" | grep -- "$shows_pattern"
}

# knows N PATTERN: it matches all members that node N can name, in the form "1=web1 2=web2".
knows() {
	dfsctl "$1" show names | awk '$3 == "member" { print $1 "=" $2 }' | xargs | grep -x "$2"
}

# set_name N NAME
set_name() {
	sed -i '/^name /d' "$(ctl conf "$1")" || fail "edit"
	echo "name $2" >>"$(ctl conf "$1")"
	dfsctl "$1" reload || fail "reload"
}

# All nodes begin with the host name.  That is ambiguous, but healthy.
host=$(uname -n | cut -d. -f1)
must_within "$LIMIT" knows 1 "1=\(.*$host\) 2=\1 3=\1"
default=$(dfsctl 1 show names | awk '$1 == 1 { print $2 }')
refused 1 "ambiguous name: use the ID of node 1 .* or node 2 .* or node 3 " demote "$default"
refused 1 "nowhere: no such node" remove nowhere
must_within "$LIMIT" shows 1 "^DFSD OK" health

# A reload renames a node, also for a hook that is already running.
cat >>"$(ctl conf 1)" <<END
hook "name" {
	on change "/watched"
	run "printenv DFSD_NODE_NAME >$CLUSTER/hooked"
	user root
	delay 0
}
END
set_name 1 first
must_within "$LIMIT" grep -x first "$CLUSTER/hooked"
for n in 1 2 3; do
	set_name "$n" "web$n"
done
mkdir "$(mnt 1)/watched" || fail "mkdir"
must_within "$LIMIT" grep -x web1 "$CLUSTER/hooked"
all='1=web1 2=web2 3=web3'
must_within "$LIMIT" knows 1 "$all"
must_within "$LIMIT" shows 1 '^web3 [ *]*3 ' -N show peers
must_within "$LIMIT" shows 2 '^dfsd_node_info{node="3",name="web3"} 1$' show metrics
must_within "$LIMIT" shows 2 "^names: $all\$" -N verify

leads() { dfsctl 1 transfer "$1" && is_leader "$2"; }
must_within "$LIMIT" leads WEB2 2
must_within "$LIMIT" dfsctl 1 promote web3
refused 1 "the node is up" replace web2

# The names of dead nodes outlast a restart without a quorum.
ctl kill 2 3 || fail "kill"
ctl stop 1 || fail "stop"
ctl start 1 || fail "start"
must_within "$LIMIT" shows 1 '^ *3  web3  *member$' show names
ctl start 2 || fail "start"
ctl wait 1 2 || fail "not current"
must_within "$LIMIT" shows 2 ': node 3 (web3): ' -N health

# A witness replaces the dead node, and takes over its name.
echo n | python3 -c 'import pty, sys; pty.spawn(sys.argv[1:])' \
    "$BIN/dfsctl" -Is "$(ctl sock 2)" token web3 >"$CLUSTER/notice"
grep "node 3 (web3, .* is to be removed" "$CLUSTER/notice" || fail "$(cat "$CLUSTER/notice")"
token=$(dfsctl 2 token web3) || fail "token"
must_within "$LIMIT" shows 1 '"replaces_name":"web3"' -j show tokens
# The first start writes the configuration.
{ ctl start 4 && ctl stop 4; } || fail "first start"
sed -i '/^mount/,$d' "$(ctl conf 4)" || fail "edit"
echo "name web3" >>"$(ctl conf 4)"
ctl start 4 || fail "start"
dfsctl 4 join -w "$token" || fail "join"
must_within "$LIMIT" knows 1 '1=web1 2=web2 4=web3'
refused 1 "a witness cannot be demoted" demote web3
