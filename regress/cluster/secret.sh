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

# secret.sh: nodes that have not met trust each other by the secret of their
# cluster, and from then on by the keys of their data directories.  On the way
# between them nobody can read what is written.

. "$(dirname "$0")/../lib.sh"
cluster_up 3

says() { grep -q "$2" "$CLUSTER/n$1/log"; }
# shellcheck disable=SC2086
all_start() { ctl start $NODE_LIST && ctl wait $NODE_LIST || fail "$1"; }
# shellcheck disable=SC2086
all_stop() { ctl stop $NODE_LIST || fail "stop"; }
other_secret() {
	chmod 600 "$CLUSTER/n$1/dfsd.key" &&
	    tr 0-9a-f 1-9a-f0 <"$CLUSTER/key" >"$CLUSTER/n$1/dfsd.key" || exit 1
}

# --- what goes over the wire
# All that node 2 hears and says, while files, names, attributes and links with a
# marker are made on each node.
marker=Xyzzy-4711-plugh
if [ "$(uname -s)" = Linux ] && command -v python3 >/dev/null; then
	cat >"$CLUSTER/listen.py" <<'EOF'
import os, socket, sys

with socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(3)) as s, \
        open(sys.argv[1], "wb", buffering=0) as f:
    s.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 8 << 20)
    open(sys.argv[1] + ".ready", "w").close()
    while not os.path.exists(sys.argv[1] + ".stop"):
        f.write(s.recv(65536))
EOF
	ctl exec 2 python3 -B "$CLUSTER/listen.py" "$CLUSTER/heard" &
	listener=$!
	must_within "$LIMIT" is_there "$CLUSTER/heard.ready"
	for n in $NODE_LIST; do
		at=$(mnt "$n")/$marker.$n
		mkdir "$at" && echo "$marker" >"$at/small" || fail "write"
		# More than is kept in an inode, and more than one record of TLS.
		yes "$marker" | head -c 200000 >"$at/large"
		ln -s "$marker" "$at/link" || fail "ln"
		python3 -c 'import os, sys
os.setxattr(sys.argv[1], "user.a", sys.argv[2].encode())' "$at/small" "$marker"
	done
	must_trees_equal .
	: >"$CLUSTER/heard.stop"
	wait $listener || fail "listener"
	# Twice at least each large file has been by.
	[ "$(wc -c <"$CLUSTER/heard")" -gt 600000 ] || fail "heard too little"
	grep -aq "$marker" "$CLUSTER/heard" && fail "the marker was on the wire"
fi

# --- who has met goes by the key
all_stop
other_secret 3
all_start "another secret, among nodes that have met"
ctl stop 3 || fail "stop"
cp -p "$CLUSTER/n3/db/key" "$CLUSTER/key.3" &&
    cp -p "$CLUSTER/n2/db/key" "$CLUSTER/n3/db/key" || exit 1
ctl start 3 || fail "start"
for n in 1 2; do
	must_within "$LIMIT" says "$n" "down: its node key has changed"
done
dfsctl 3 status >/dev/null && fail "current with the key of another node"
ctl stop 3 && cp -p "$CLUSTER/key.3" "$CLUSTER/n3/db/key" || fail "stop"
all_start "with its own key"

# --- who has not met goes by the secret
all_stop
for n in $NODE_LIST; do
	rm -rf "$CLUSTER/n$n/db"
done
# shellcheck disable=SC2086
ctl start $NODE_LIST || fail "start"
for n in $NODE_LIST; do
	must_within "$LIMIT" says "$n" "cluster secrets differ"
done
must_within "$LIMIT" says 1 "not voting before first contact with node 3$"
ctl stop 3 && cp "$CLUSTER/key" "$CLUSTER/n3/dfsd.key" || fail "stop"
all_start "with the same secret"
