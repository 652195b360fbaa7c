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

# health.sh: dfsctl health reports lost mounts, and peers that hang, are dead, cut off or refused.

# shellcheck source=regress/lib.sh
. "$(dirname "$0")/../lib.sh"
# shellcheck source=regress/cluster/lib/health.lib
. "$TOP/regress/cluster/lib/health.lib"
cluster_up 3
mount_dfs() { mount_n=$1; shift; "$BIN/mount_dfs" -s "$(ctl sock "$mount_n")" "$@"; }
NO_SPARE="critical: cluster: no redundancy: 2 of 3 voters working, 2 needed: bring node 3 back into service$"

for n in $NODE_LIST; do
	all_well "$n"
done
if command -v setpriv >/dev/null; then
	cp "$BIN/dfsctl" "$CLUSTER/" || exit 1
	as() { setpriv --reuid=65534 --regid="$1" --clear-groups "$CLUSTER/dfsctl" -s "$(ctl sock 1)" health; }
	must_within "$LIMIT" as 0
	as 65534
	[ $? -eq 3 ] || fail "no access to the socket: not unknown"
fi

# --- fused hangs
fused=$(ctl status | awk '$1 == 2 { print $5 }')
kill -STOP "$fused" || fail "stop fused"
reports 1 2 "critical: node 2: mount $(mnt 2): fused does not answer: .* kill that fused"
kill -CONT "$fused" || fail "continue fused"
all_well 1

# --- mounts, and several alarms of one node
mkdir "$CLUSTER/n2/manual" || exit 1
echo "mount \"$CLUSTER/n2/manual\" { auto no }" >>"$(ctl conf 2)"
printf '%s\n' 'hook alarms {' 'on alarm' 'delay 0' 'user root' \
    "run \"$BIN/dfsctl -s $(ctl sock 2) status >>$CLUSTER/alarms; true\"" '}' >>"$(ctl conf 2)"
mount_more 2 "$CLUSTER/n2/a" 'subtree "/a"'
must_within "$LIMIT" grep -q "waiting for /a to" "$CLUSTER/alarms"
# The first alarm does not hide the second from the hook.
mount_more 2 "$CLUSTER/n2/b" 'subtree "/b"'
must_within "$LIMIT" grep -q "waiting for /b to" "$CLUSTER/alarms"
reports 1 1 "warning: node 2: mount .*: waiting for /a to be created: create it" \
    "warning: node 2: mount .*: waiting for /b to be created: create it"
has_alarms() { [ "$(dfsctl 3 status | grep -c '^ *[0-9.]*[MGT] .* 2  mount .* created$')" -eq 2 ]; }
must_within "$LIMIT" has_alarms
mkdir "$(mnt 1)/a" "$(mnt 1)/b" || fail "mkdir"
all_well 1

mount_dfs 2 -u "$(mnt 2)" || fail "mount_dfs -u"
all_well 1
mount_dfs 2 "$(mnt 2)" || fail "mount_dfs"
must_within "$LIMIT" umount "$(mnt 2)"
reports 1 2 "critical: node 2: mount $(mnt 2): not attached: run mount_dfs $(mnt 2) on that node$"
mount_dfs 2 "$(mnt 2)" || fail "mount_dfs"
all_well 1

# --- raftd hangs
ctl pause 3 || fail "pause"
dfsctl 3 status 2>"$CLUSTER/status" &
status=$!
reports 3 2 "DFSD CRITICAL: raftd does not answer$" "critical: this node: .*restart dfsd$"
reports 1 2 "warning: node 3: hung: .* does not answer: check its disk" "$NO_SPARE"
wait $status
[ $? -eq 1 ] || fail "status of a hung node: not 1"
grep -q "no answer in 10 s" "$CLUSTER/status" || fail "$(cat "$CLUSTER/status")"
if [ "$(uname -s)" = Linux ]; then
	# With a full listen backlog, connect(2) blocks.
	python3 -B - "$(ctl sock 3)" <<'END' || fail "backlog"
import socket, sys
while True:
    with socket.socket(socket.AF_UNIX) as s:
        s.setblocking(False)
        try:
            s.connect(sys.argv[1])
        except BlockingIOError:
            break
END
	reports 3 2 "DFSD CRITICAL: raftd does not answer$"
fi
ctl resume 3 || fail "resume"
all_well 3

# --- two other nodes cannot reach each other
if grep -q '^net=netns' "$CLUSTER/cluster"; then
	must_within "$LIMIT" dfsctl 1 transfer 1
	ctl exec 3 iptables -w -A INPUT -s "$(ctl addr 2)" -j DROP || fail "iptables"
	reports 1 1 "warning: node 2: cannot reach node 3: .*: check the network"
	ctl heal || fail "heal"
	all_well 1
	# A firewall that keeps the established connections.
	ctl exec 3 iptables -w -A INPUT -p tcp --syn -j DROP || fail "iptables"
	reports 1 1 "warning: node 2: address: .* takes no new connection: .* node 3 .*firewall"
	ctl heal || fail "heal"
	all_well 1
fi

# --- dead nodes
ctl kill 3 || fail "kill"
reports 3 2 "DFSD CRITICAL: dfsd is not running$" "critical: this node: .*: start dfsd$"
reports 1 2 "DFSD CRITICAL: 1 critical, 1 warning, 2 of 3 nodes reporting$" "$NO_SPARE" \
    "warning: node 3: down: .*: Connection refused: start dfsd on it.* dfsctl remove 3$"
ctl stop 2 || fail "stop"
reports 1 2 "DFSD CRITICAL: 1 critical, 2 warning, 1 of 3 nodes reporting$" \
    "critical: node 1: no quorum: reaches 1 of 3 voters: start node 2, 3," "!.*dfsctl remove" \
    "warning: node 3: down: .*: start dfsd on it, or repair the network$"
ctl start 2 || fail "start"

# --- refused nodes
conf=$(ctl conf 3)
cp "$conf" "$CLUSTER/conf" && mv "$CLUSTER/n3/db" "$CLUSTER/db" || exit 1
start_empty() { { ctl kill 3 && rm -rf "$CLUSTER/n3/db" && ctl start 3; } || fail "start"; }

start_empty
reports 1 2 "warning: node 3: refused: its data directory has changed: .* dfsctl replace 3 " "$NO_SPARE"

tr 0-9a-f 1-9a-f0 <"$CLUSTER/key" >"$CLUSTER/n3/dfsd.key" || exit 1
start_empty
reports 3 2 "warning: node 1: refused: cluster secrets differ: .*: copy dfsd.key"

if grep -q '^net=netns' "$CLUSTER/cluster"; then
	sed 's/^cluster .*/cluster "other"/' "$CLUSTER/conf" >"$conf" || exit 1
	start_empty
	reports 1 2 "warning: node 3: refused: handshake: cluster names differ: compare .* correct"
fi

ctl kill 3 && rm -rf "$CLUSTER/n3/db" && mv "$CLUSTER/db" "$CLUSTER/n3/db" || exit 1
{ cat "$CLUSTER/conf" >"$conf" && ctl start 3; } || fail "start"
all_well 3

{ ctl stop 3 && dfsctl 1 remove 3 && ctl start 3; } || fail "remove"
reports 3 2 "critical: node 3: removed from the cluster: .* join again$"
reports 1 1 "warning: cluster: no redundancy: both voters, node 1, 2, are needed: join a third voter"
