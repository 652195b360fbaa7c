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

# salvagesnap.sh: a salvage keeps each snapshot exactly as it was, or removes and reports it.
# The database is destroyed; a copy is corrupt; the log is lost, after appends and after an
# overwrite; a record is lost.

# shellcheck source=regress/lib.sh
. "$(dirname "$0")/../lib.sh"
cluster_up 1

db=$CLUSTER/n1/db
top=$(mnt 1)
report=$CLUSTER/report
py() { python3 -B "$TOP/regress/cluster/programs/offline.py" "$@"; }
start() { { ctl start 1 && ctl wait 1; } || fail "start"; }
run_salvage() { DFSD_LIBEXEC=$BIN "$BIN/dfsd" -d -f "$(ctl conf 1)" "$@" >"$report"; }
salvage() { { run_salvage -S demo && cat "$report"; } || fail "salvage"; }
reported() { grep -q "^$1" "$report" || fail "not reported: $1"; }
take() {
	dfsctl 1 snapshot take "$1" || fail "take"
	dfsctl 1 export -f "$1" >"$CLUSTER/$1.tar" || fail "export $1"
}
kept() { dfsctl 1 export -f "$1" | cmp - "$CLUSTER/$1.tar" || fail "$1: has changed"; }
removed() {
	reported "snapshot $1: removed"
	refused 1 "no such snapshot" export -f "$1"
}
# The files of copies have numbers of 16 digits.
copies() { find "$db/data" -name '4???????????????'; }
overwrite() { printf %s "$2" | dd of="$top/$1" conv=notrunc 2>/dev/null || fail "overwrite"; }
# lose_log COMMAND...: the node runs the command, but keeps only its backing files of that.
lose_log() {
	{ ctl stop 1 && cp -p "$db/meta/data.mdb" "$CLUSTER/data.mdb"; } || fail "stop"
	start
	"$@"
	{ ctl stop 1 && cp -p "$CLUSTER/data.mdb" "$db/meta" && rm -r "$db/wal"; } || fail "stop"
}

# The database is rebuilt from the log.  One deleted file is still open.
random_file "$CLUSTER/data" 1500
mkdir "$top/churn" || fail "mkdir"
for name in deleted open appended; do
	cp "$CLUSTER/data" "$top/$name" || fail "cp"
done
{ echo only-in-one && cat "$CLUSTER/data"; } >"$top/overwritten" || fail "write"
echo inline >"$top/spilled" || fail "write"
py churn "$top/churn" 1 || fail "churn"
echo last >"$top/churn/last" || fail "write"
take one
exec 5<"$top/open"
rm "$top/deleted" "$top/open" "$top/churn/last" || fail "rm"
overwrite overwritten 0123456789
py churn "$top/churn" 2 || fail "churn"
take two
py churn "$top/churn" 3 || fail "churn"
tree_sum "$top" >"$CLUSTER/want" || fail "sum"
ctl kill 1 || fail "kill"
exec 5<&-
rm "$db/meta/data.mdb" || fail "rm"
must_within "$LIMIT" run_salvage -S demo
reported "state: .* this node has lost nothing"
start
kept one
kept two
tree_sum "$top" | diff "$CLUSTER/want" - || fail "another tree"

# A block that only one snapshot has is corrupt.  The first salvage is interrupted at its end.
ctl stop 1 || fail "stop"
# shellcheck disable=SC2046
py flip only-in-one $(copies) || fail "flip"
mkdir "$db/recover.new" || fail "mkdir"
run_salvage -S demo && fail "the salvage is not interrupted"
rmdir "$db/recover.new" || fail "rmdir"
salvage
start
removed one
kept two

# Lost appends and new files harm no snapshot.
appends() {
	for name in appended spilled created; do
		cat "$CLUSTER/data" >>"$top/$name" || fail "append"
	done
}
lose_log appends
salvage
reported "snapshot two: kept"
reported "/appended: data is newer"
start
kept two
cmp "$CLUSTER/data" "$top"/lost+found/* || fail "lost+found"
overwrite appended after-the-salvage
rm -r "$top/lost+found" "$top/spilled" || fail "rm"
kept two

# A lost overwrite does.  Its copy is not taken for a later one.
take three
dfsctl 1 snapshot hold three || fail "hold"
lose_log overwrite appended lost-overwrite
run_salvage -s || fail "dry run"
reported "snapshot three: removed"
salvage
[ -z "$(copies)" ] || fail "copies are left"
start
removed two
removed three
is_gone "$top/lost+found" || fail "a hidden file is in lost+found"

# A resync has begun; then a record is lost.
echo rotten-record >"$top/small" || fail "write"
take four
overwrite overwritten again
rm "$top/appended" || fail "rm"
kept four
ctl stop 1 || fail "stop"
echo begun >"$db/resync"
run_salvage -s || fail "dry run"
reported "snapshot four: kept"
# An earlier attempt of that resync has changed files.
echo "inode 6" >"$db/resync.history"
run_salvage -s || fail "dry run"
reported "snapshot four: removed"
rm -r "$db/resync" "$db/resync.history" "$db/wal" || fail "rm"
py flip rotten-record "$db/meta/data.mdb" || fail "flip"
salvage
[ -z "$(copies)" ] || fail "copies are left"
start
removed four
is_gone "$top/lost+found" || fail "a hidden file is in lost+found"
echo new >"$top/new" || fail "write"
# shellcheck disable=SC2012
[ "$(ls -i "$top/new" | awk '{ print $1 }')" -lt 1000000 ] || fail "a copy has raised inode numbers"
take five
overwrite overwritten once-more
kept five
if grep -i 'panicked\|wrong checksum\|corrupt\|recount' "$(ctl log 1)"; then
	fail "see above"
fi
