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

# offline.sh: dfsctl -D export gives the same archive as a running node, after a clean stop
# and after kill -9, and changes nothing.  It refuses what it cannot export, stops at damage,
# and with -k goes on and names the losses.  It reads the directories of earlier releases.
# dfsctl -D snapshot diff lists the same as a running node.

# shellcheck source=regress/lib.sh
. "$(dirname "$0")/../lib.sh"
cluster_up 3

out=$CLUSTER/archive
says=$CLUSTER/says
py() { python3 -B "$TOP/regress/cluster/programs/offline.py" "$@"; }
# The names in $db, and once more the files that were written after the stamp.
state() { find "$db" -name tmp -prune -o -print -type f -newer "$CLUSTER/stamp" -print 2>&1 | sort; }
# offline STATUS ARGUMENT...: exports $db.  That must end with a status that matches STATUS, and
# change nothing.
offline() {
	status=$1
	shift
	touch "$CLUSTER/stamp"
	state >"$CLUSTER/state"
	"$BIN/dfsctl" -D "$db" export "$@" >"$out" 2>"$says"
	echo $? | grep -qx "$status" || fail "export $*: not status $status: $(cat "$says")"
	state | diff "$CLUSTER/state" - || fail "export $*: has changed the directory"
}
said() { grep -q "$1" "$says" || fail "not \"$1\" but: $(cat "$says")"; }
# online NAME ARGUMENT...: saves the archive of a running node, and its list of members.
online() {
	name=$1
	shift
	dfsctl 1 export "$@" >"$CLUSTER/$name.tar" || fail "export $*"
	py members "$CLUSTER/$name.tar" >"$CLUSTER/$name" || fail "$name: not an archive"
}
# same_as NAME [PATTERN]: the archive has those members, except for the ones that match.
same_as() {
	py members "$out" | grep -v "${2:-^$}" >"$CLUSTER/got"
	grep -v "${2:-^$}" "$CLUSTER/$1" | diff - "$CLUSTER/got" || fail "differs from $1"
}
# shellcheck disable=SC2012
backing() { echo "$db"/data/*/"$(printf %x "$(ls -i "$(mnt 1)/$1" | awk '{ print $1 }')")"; }
is_applied() { [ "$(cat "$(mnt 3)/last")" = "$1" ]; }

# The refusal of a running node takes a few seconds.
"$BIN/dfsctl" -D "$CLUSTER/n1/db" export >/dev/null 2>"$CLUSTER/running" &
running=$!
top=$(mnt 1)
python3 -B "$TOP/regress/cluster/lib/trees.py" make "$top/tree" || fail "make"
mkdir "$top/churn" "$top/w" || fail "mkdir"
py churn "$top/churn" 1 || fail "churn"
dfsctl 1 snapshot take old || fail "take"
py churn "$top/churn" 2 || fail "churn"
{ echo rotten-block && cat "$top/churn/a"; } >"$top/large" || fail "write"
cp "$top/large" "$top/missing" || fail "cp"
echo rotten-record >"$top/small" || fail "write"
echo 1 >"$top/last" || fail "write"
online old -S -f old
online live -S
dfsctl 1 snapshot take later || fail "take"
dfsctl 3 snapshot diff old >"$CLUSTER/changes" || fail "diff"
grep -qx "+ /last" "$CLUSTER/changes" || fail "diff: $(cat "$CLUSTER/changes")"
must_within "$LIMIT" is_applied 1
ctl stop 3 || fail "stop"

db=$CLUSTER/n3/db
offline 0 -S
same_as live
offline 0 -S -f old
cmp "$out" "$CLUSTER/old.tar" || fail "the snapshot differs"
offline 1 -f other
said "other: no such snapshot"
for new in later ""; do
	"$BIN/dfsctl" -D "$db" snapshot diff old ${new:+"$new"} >"$out" || fail "diff old $new"
	diff "$CLUSTER/changes" "$out" || fail "diff old $new: not as on a running node"
done
for words in "import /new" status; do
	# shellcheck disable=SC2086
	"$BIN/dfsctl" -D "$db" $words </dev/null 2>"$says" && fail "-D $words"
	said "needs a running dfsd"
done

# read_only STATUS ARGUMENT...: like offline, in a private read-only mount where there are any.
read_only() {
	unshare -m true 2>/dev/null || return 0
	status=$1
	shift
	# shellcheck disable=SC2016
	unshare -m sh -c 'mount -r --bind "$0" "$0" && exec "$@"' "$db" \
	    "$BIN/dfsctl" -D "$db" export "$@" >"$out" 2>"$says"
	[ $? -eq "$status" ] || fail "read-only: export $*: $(cat "$says")"
	[ "$status" -eq 0 ] || said "copy the directory to a writable file system"
}
read_only 0 -S
same_as live

# Damaged file data.
large=$(backing large) missing=$(backing missing)
py flip rotten-block "$large" || fail "flip"
mv "$missing" "$CLUSTER/missing" || fail "mv"
offline 1
said "large"
offline 2 -kS
said "large"
said "missing"
same_as live "^'./\(large\|missing\)' "
py extract "$out" ./large | cmp -s - "$top/large" && fail "no block is lost"
py extract "$out" ./large | tail -c +4097 >"$CLUSTER/rest"
tail -c +4097 "$top/large" | cmp - "$CLUSTER/rest" || fail "more than one block is lost"
py flip ROTTEN-BLOCK "$large" || fail "flip"
mv "$CLUSTER/missing" "$missing" || fail "mv"
mv "$db/data" "$CLUSTER/data" || fail "mv"
offline 1
said "data: No such file"
offline 2 -k /large
said "large: bytes 0 to"
mv "$CLUSTER/data" "$db/data" || fail "mv"

# Damaged metadata.  While the log is complete, it replaces them.
cp -p "$db/meta/data.mdb" "$CLUSTER/data.mdb" || fail "cp"
# Corrupt the last page's number in both meta pages.
for at in 140 4236; do
	printf '\001' | dd of="$db/meta/data.mdb" bs=1 seek=$at conv=notrunc 2>/dev/null || fail "dd"
done
offline 0 -S
same_as live
cp -p "$CLUSTER/data.mdb" "$db/meta/data.mdb" || fail "cp"
py flip rotten-record "$db/meta/data.mdb" || fail "flip"
offline 0 -S
same_as live
read_only 1
mv "$db/wal" "$CLUSTER/wal" || fail "mv"
offline 1
said "metadata are damaged: use -k"
offline 2 -kS
said "^/small: lost"
same_as live "^'./small' "
offline 2 -kS -f old
same_as old
cp -p "$CLUSTER/data.mdb" "$db/meta/data.mdb" || fail "cp"
py zero_pages rotten-record "$db/meta/data.mdb" || fail "zero"
mv "${missing%/*}" "$CLUSTER/missing" || fail "mv"
offline 2 -k
mv "$CLUSTER/missing" "${missing%/*}" || fail "mv"
said "^/small: lost"
said "^/missing: lost"
py extract "$out" ./large | cmp - "$top/large" || fail "a file whose inode is lost"

# A missing log, an unfinished resync, a witness, a later format, and other directories.
cp -p "$CLUSTER/data.mdb" "$db/meta/data.mdb" || fail "cp"
offline 1
said "log is damaged or missing: use -k"
offline 2 -kS
said "^log: missing"
same_as live
mv "$CLUSTER/wal" "$db/wal" || fail "mv"
echo begun >"$db/resync"
offline 1
said "resync is unfinished: use -k"
offline 2 -k
said "^resync: unfinished"
rm "$db/resync"
identity=$(cat "$db/identity")
printf '%s\nwitness\n' "$identity" >"$db/identity"
offline 1 -k
said "a witness has no file data"
echo "$identity" | sed 's/^format .*/format 99/' >"$db/identity"
offline 1 -k
said "format 99 is not supported"
echo damaged >"$db/identity"
offline 1
said "identity is damaged"
offline 0 -k
echo "$identity" >"$db/identity"
db=$CLUSTER/n3
offline 1
said "not a dfsd data directory"
db=$CLUSTER/none
offline 1
said "none: No such file or directory"
wait $running && fail "exports a running node"
grep -q "in use: omit -D" "$CLUSTER/running" || fail "$(cat "$CLUSTER/running")"

# All nodes are killed under a writer, with changes and copies that only the log has.
{ ctl start 3 && ctl wait 3; } || fail "start"
dfsctl 1 snapshot take new || fail "take"
py churn "$top/churn" 3 || fail "churn"
echo logged-entry >"$top/churn/logged" || fail "write"
py churn "$top/churn" 4 || fail "churn"
online new -f new /churn
online live /churn
echo 2 >"$top/last" || fail "write"
must_within "$LIMIT" is_applied 2
writer w "$top/w"
writer_goes_on w 20
ctl kill 1 2 3 || fail "kill"
writers_stop
db=$CLUSTER/n1/db
offline "[02]" /churn
same_as live
offline 0 -f new /churn
cmp "$out" "$CLUSTER/new.tar" || fail "the snapshot differs"
offline "[02]" /w
{ mkdir "$CLUSTER/w" && tar -xf "$out" -C "$CLUSTER/w"; } || fail "tar"
writer_kept w "$CLUSTER/w" || fail "synced files are lost"

# With an earlier checkpoint, the backing files are ahead.  Then an entry after it is damaged.
db=$CLUSTER/n3/db
{ mv "$db/meta/data.mdb" "$CLUSTER/last.mdb" && cp -p "$CLUSTER/data.mdb" "$db/meta"; } || fail "cp"
offline "[02]" /churn
same_as live
py flip logged-entry "$db"/wal/[0-9]* || fail "flip"
offline 1 /churn
said "log is damaged or missing: use -k"
offline 2 -k /tree
said "^log: entries .* are lost"
said "^/churn/a: later changes may be lost"
said "^/w/.*: creation lost"
py members "$out" | grep -q "^'./data/70000' " || fail "an intact file is missing"
{ py flip LOGGED-ENTRY "$db"/wal/[0-9]* && mv "$CLUSTER/last.mdb" "$db/meta/data.mdb"; } || fail "mv"
{ ctl start 1 2 3 && ctl wait 1 2 3; } || fail "start"

# The last entry of the leader overwrites a file of a snapshot, and is never committed.
lead=$(leader)
db=$CLUSTER/n$lead/db
followers=$(for n in $(others "$lead"); do ctl pids "$n" | sed -n 's/^raftd //p'; done)
# shellcheck disable=SC2086
py write_alone UNCOMMITTED-WRITE "$(mnt "$lead")/large" $followers 2>/dev/null &
must_within "$LIMIT" py has_text UNCOMMITTED-WRITE "$db"/wal/[0-9]*
ctl kill 1 2 3 || fail "kill"
wait $!
offline 2 /large
said "large: last change is not known to be committed"
py extract "$out" ./large | head -c 17 | grep -q UNCOMMITTED-WRITE || fail "the write is missing"
offline 0 -f new /large
py extract "$out" ./large | head -n 1 | grep -qx rotten-block || fail "the snapshot has changed"
# shellcheck disable=SC2046
set -- $(others "$lead")
{ ctl start "$@" && ctl wait "$@" && ctl start "$lead" && ctl wait "$lead"; } || fail "start"
dfsctl 1 verify || fail "see above"
if grep -i 'panicked\|diverged\|wrong checksum\|corrupt' "$CLUSTER"/n*/log; then
	fail "see above"
fi

# LMDB's files depend on the machine.
[ "$(uname -m)" = x86_64 ] || [ "$(uname -m)" = amd64 ] || exit 0
for fixture in 5-1 12-1 13-1 13-3 14-1 14-3 15-1 15-3 16-1 16-3; do
	rm -rf "$CLUSTER/fixture"
	python3 -m tarfile -e "$TOP/regress/formats/$fixture.tar.xz" "$CLUSTER/fixture" ||
	    fail "$fixture: unpack"
	# The last node has the longest log.
	db=$CLUSTER/fixture/n$(awk '{ print $NF }' "$CLUSTER/fixture/order")/db
	chown -R 12345:12345 "$db" || fail "chown"
	offline "[02]" -S
	py has_listing "$out" "$TOP/regress/formats/$fixture.ok" || fail "$fixture: differs"
done
