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
# migratekills.sh: raftd is killed at each flush of the migration from
# format 5, and the next start opens the data directory whole.

# shellcheck source=regress/formats/lib.sh
. "$(dirname "$0")/../formats/lib.sh"
strace -o /dev/null true 2>/dev/null || skip "no strace"

fixture_up 5-1
db=$CLUSTER/n1/db
mkdir "$CLUSTER/bin" || exit 1
ln -s "$BIN/dfsd" "$BIN/dfsctl" "$BIN/fused" "$CLUSTER/bin/" || exit 1

# start_and_kill CALL N: raftd is killed before it makes that system call for the Nth time.
# Its successor fails, so that dfsd ends and the data directory stays as it is.
start_and_kill() {
	cat >"$CLUSTER/bin/raftd" <<-END
	#!/bin/sh
	[ ! -s "$CLUSTER/trace" ] || exit 1
	exec $(command -v strace) -o "$CLUSTER/trace" -e trace=$1 \\
	    -e inject=$1:signal=KILL:when=$2 "$BIN/raftd" "\$@"
	END
	chmod 755 "$CLUSTER/bin/raftd" && : >"$CLUSTER/trace" || exit 1
	BIN=$CLUSTER/bin ctl start 1 2>/dev/null
	grep -q "killed by SIGKILL" "$CLUSTER/trace" || fail "$1 $2: not killed"
	ctl kill 1 || fail "kill"
}

# The files that the migration makes or replaces, as far as it has come.
state() {
	(cd "$db" && ls -d key* identity* meta/migrating* 2>/dev/null)
	grep -ac '~records' "$db/meta/data.mdb"
	grep -a format "$db/identity"
}

: >"$CLUSTER/states"
for call in fsync fdatasync; do
	n=0
	is_migrated=no
	while [ $is_migrated = no ]; do
		n=$((n + 1))
		fixture_reset 5-1
		start_and_kill $call $n
		grep -qx "format 5" "$db/identity" || is_migrated=yes
		state | xargs >>"$CLUSTER/states"
		start_fixture
		must_list 1 5-1
		[ ! -e "$db/meta/migrating.mdb" ] || fail "$call $n: the copy is left"
	done
done
sort "$CLUSTER/states" | uniq -c
grep -q "migrating.* 0 format 5" "$CLUSTER/states" || fail "no kill during the copy"
grep -q " [1-9] format 5" "$CLUSTER/states" || fail "no kill between database and identity"
