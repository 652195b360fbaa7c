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

# deploy.sh: deployments by rename and by symbolic link.  A subtree mount keeps its directory
# through restarts, hooks follow links, and health reports the mounts and hooks that are left behind.

# fail does not return.
# shellcheck disable=SC2015
# shellcheck source=regress/lib.sh
. "$(dirname "$0")/../lib.sh"
# shellcheck source=regress/cluster/lib/health.lib
. "$TOP/regress/cluster/lib/health.lib"
cluster_up 3
A=$(mnt 1) B=$(mnt 2) WWW=$CLUSTER/n2/www OUT=$CLUSTER/seen

reads() { [ "$(cat "$1" 2>/dev/null)" = "$2" ]; }
reload() { [ "$(dfsctl "$1" reload)" = ok ] || fail "reload"; }
mount_dfs() { "$BIN/mount_dfs" -s "$(ctl sock 2)" "$@"; }

# --- A mounted directory is renamed, and another takes its place.
mkdir "$OUT" "$A/www" "$A/www.new" || fail "mkdir"
echo old >"$A/www/index" && echo new >"$A/www.new/index" || fail "write"
mount_more 2 "$WWW" 'subtree "/www"'
must_within "$LIMIT" reads "$WWW/index" old
dfsctl 1 snapshot take before >/dev/null || fail "snapshot"
MOVED="mount $WWW: its directory is no longer at /www"
mv "$A/www" "$A/www.old" || fail "mv"
refused 2 "$MOVED" get "$WWW/index"
reports 1 1 "warning: node 2: mount $WWW: shows /www.old, and no directory is at /www: rename"
mv "$A/www.new" "$A/www" || fail "mv"
refused 2 "$MOVED" ls "$WWW"
refused 2 "$MOVED" put "$WWW/index" /dev/null
refused 2 "$MOVED" export "$WWW"
refused 2 "$MOVED" snapshot diff before "$WWW"
refused 2 "$MOVED" snapshot restore before "$WWW/index"
[ "$(dfsctl 2 get /www/index)" = new ] || fail "get from the root"
dfsctl 1 snapshot drop before >/dev/null || fail "snapshot drop"

keeps_directory() {
	reports 1 1 "warning: node 2: mount $WWW: shows /www.old, but /www is now another directory"
	refused 2 "$MOVED" get "$WWW/index"
	reads "$WWW/index" old || fail "$1: the mount has switched"
}
keeps_directory rename
for step in kill_raftd restart $(takes_over && echo kill_both); do
	echo "import restarts; restarts.$step(2)" |
	    python3 -B "$TOP/regress/cluster/nodes.py" "$LIMIT" || fail "$step"
	keeps_directory "$step"
done
eval "$(sed -n 's/.*to switch now, run \(.*\) on that node$/\1/p' "$CLUSTER/health")" || fail "remedy"
reads "$WWW/index" new && [ "$(dfsctl 2 get "$WWW/index")" = new ] || fail "not switched"
inode=$(python3 -c 'import os, sys; print(os.stat(sys.argv[1]).st_ino)' "$A/www")
must_within "$LIMIT" grep -q "mount $WWW: shows the directory now at /www, inode $inode" "$CLUSTER/n2/log"
all_well 1

# A removed directory binds neither the mount nor dfsctl.
rm -r "$A/www" && ln -s www.old "$A/www" || fail "replace by a link"
reports 1 1 "warning: node 2: mount $WWW: /www is not a directory"
rm "$A/www" && mv "$A/www.old" "$A/www" || fail "mv"
[ "$(dfsctl 2 get "$WWW/index")" = old ] || fail "get after a removal"
must_within "$LIMIT" reads "$WWW/index" old

# --- Hooks behind symbolic links.
# hook NODE NAME PATH FILE [OPTION]: the hook watches PATH, and copies FILE.
hook() {
	printf '%s\n' "hook $2 {" "on change \"$3\"" "run \"cat $4 >$OUT/$2 || echo none >$OUT/$2\"" \
	    "user root" "delay 0" "${5:-}" "}" >>"$(ctl conf "$1")"
}
# seen TEXT NAME ...
seen() {
	text=$1
	shift
	for name; do
		must_within "$LIMIT" reads "$OUT/$name" "$text"
	done
}
# edits FILE NAME ...: these hooks notice writes.  A run that was due anyway may see the first.
edits() {
	file=$1
	shift
	for round in 1 2; do
		echo "$file $round" >"$A/$file" || fail "write $file"
		seen "$file $round" "$@"
	done
}
points() { ln -sfn "$2" "$A/$1" || fail "ln $*"; }

mkdir -p "$A/app/r1" "$A/live/x" "$A/archive/x" || fail "mkdir"
points app/current r1
points live/x/cert.pem ../../archive/x/cert1.pem
points live/x/cycle ..
points www/up ../mnt/app/current/site
hook 2 app "$B/app/current/site" "$B/app/current/site"
hook 2 across "$WWW/up" "$WWW/up"
hook 2 cert /live/x/cert.pem "$B/live/x/cert.pem"
hook 2 certs /live "$B/live/x/cert.pem"
reload 2
seen none app across cert certs
edits app/r1/site app across
points app/current r2
seen none app across
mkdir "$A/app/r2" || fail "mkdir"
edits app/r2/site app across
points app/current "$WWW"
edits www/site app across
edits archive/x/cert1.pem cert certs
points live/x/cert.pem ../../archive/x/cert2.pem
edits archive/x/cert2.pem cert certs
all_well 1

# Linked directories are watched unless the hook says otherwise.
mkdir -p "$A/site/v1" "$A/uploads" || fail "mkdir"
points site/current v1
points site/v1/uploads ../../uploads
points site/v1/key ../../key
hook 2 wide /site/current "$B/uploads/photo"
hook 2 narrow /site/current "$B/key" "follow directories no"
reload 2
edits key narrow
runs() { dfsctl 2 show hooks | awk '$1 == "narrow" { print $3 }'; }
# One run may be under way, and one more may be due.
before=$(runs)
for _ in 1 2 3; do
	edits uploads/photo wide
done
[ "$(runs)" -le $((before + 2)) ] || fail "uploads have run the hook"

BLIND="warning: node 2: hook app: cannot watch $B/app/current/site: symbolic link current"
for target in "$OUT" ../..; do
	points app/current "$target"
	reports 1 1 "$BLIND leaves the file system"
	points app/current current
	reports 1 1 "$BLIND loops"
done
points app/current r1
points live/x/local "$OUT"
reports 1 0 "notice: node 2: hook certs: below /live: symbolic link local leaves the file system"
rm "$A/live/x/local" || fail "rm"

# Resolving each of these links has the maximum cost.  The directories themselves stay watched.
mkdir "$A/costly" || fail "mkdir"
target=$(printf '%0400d' 0 | sed 's,0,./,g')a1
for letter in a b c d e; do
	for digit in 1 2 3 4 5 6; do
		points "costly/$letter$digit" "$target"
	done
done
mv "$A/costly" "$A/live" || fail "mv"
reports 1 1 "warning: node 2: hook certs: below /live: symbolic link .* lead to too many files"
echo plain >"$A/plain" && mv "$A/plain" "$A/live/x/cert.pem" || fail "replace the link"
seen plain certs
mv "$A/live/costly" "$A" || fail "mv"

# --- The lock of a hook is held on a node without that hook, and then by the hook of another node.
echo locked >"$A/lock" || fail "write"
dfsctl 1 lock /lock sh -c ": >$OUT/held; while [ -e $OUT/held ]; do sleep 0.2; done" &
holder=$!
must_within "$LIMIT" is_there "$OUT/held"
for n in 2 3; do
	hook "$n" single /lock "$(mnt "$n")/lock" 'lock "/lock"'
	reload "$n"
	reports 1 1 "warning: node $n: hook single: its lock /lock is held by process [0-9]* on node 1,"
done
rm "$OUT/held" && wait "$holder" || fail "dfsctl lock"
seen locked single
all_well 1
