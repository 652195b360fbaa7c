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

# backupsteps.sh: the examples of dfs-backup(7) work as printed.  Only their local paths and the
# times in the names of snapshots are replaced.  The job for cron keeps its archives when it fails.

# The commands in single quotes are for the examples' shell, and fail does not return.
# shellcheck disable=SC2015,SC2016
# shellcheck source=regress/lib.sh
. "$(dirname "$0")/../lib.sh"
[ "$(uname -s)" = Linux ] || skip "needs GNU tar and extended attributes"

# Three clusters of one node each: the original, and those restored from archives and a mirror.
cluster_up 3 -f 0
ctl start 1 2 3 || fail "start"
for n in 1 2 3; do
	dfsctl $n init prod >/dev/null && ctl wait $n || fail "init"
done
cd "$CLUSTER" && mkdir -m 700 backup bin examples || exit 1

awk '
	/^\.Ed/ { file = "" }
	file != "" { sub(/^\\&/, ""); print >file }
	/^\.Dl/ { exit 1 }
	/^\.Bd/ { file = "examples/" ++n }' "$TOP/man/dfs-backup.7" || fail "write examples with .Bd"

# The examples reach only node $NODE.  The command $BAD_EXPORT stands in for an export.
cat >bin/dfsctl <<'END'
#!/bin/sh
[ "$1" = export ] && [ -n "$BAD_EXPORT" ] && exec sh -c "$BAD_EXPORT"
[ "$1" = -D ] || set -- -s "$CLUSTER/n$NODE/dfsd.sock" "$@"
exec "$BIN/dfsctl" "$@"
END
chmod +x bin/* || exit 1

# next_example TEXT: moves the next example, which must contain TEXT, to the file "example".
number=0 hourly='' before=''
next_example() {
	number=$((number + 1))
	mv examples/$number example && grep -qF -e "$1" example ||
	    fail "example $number lacks \"$1\""
}
localize() {
	sed -e "s/1h-[0-9TZ]*/$hourly/; s/before-[a-z]*-[0-9TZ]*/$before/" \
	    -e 's|/backup|"$CLUSTER"/backup|g; s|/var/db/dfsd|"$CLUSTER/n$NODE/db"|' \
	    -e 's| /dfs/| "$MOUNT"/|; s|/etc/dfsd.backup|"$CLUSTER"/job|'
}
# run_commands NODE [BAD_EXPORT]: runs the file "commands", with its output in "out".
run_commands() {
	NODE=$1 MOUNT=$(mnt "$1") BAD_EXPORT=${2-} PATH=$CLUSTER/bin:$PATH sh -e commands >out 2>&1
}
# step NODE TEXT: runs the next example, which must contain TEXT and print the lines that it shows.
# An indented line continues a command.
step() {
	next_example "$2"
	sed -n 's/^[# ] //p' example | localize >commands
	run_commands "$1" || fail "$(cat commands out)"
	without_times <out >printed
	if grep -v '^[# ] ' example | without_times | grep -vxFf printed; then
		fail "not in the output of: $(cat commands out)"
	fi
}
without_times() { sed 's/[0-9]*T[0-9]*Z[.0-9]*//'; }
# named NODE PREFIX: the names of such snapshots; fails if there are none.
named() { dfsctl "$1" show snapshots | grep -v 'dropping$' | grep -o "^$2[^ ]*"; }
trees() { python3 -B "$TOP/regress/cluster/lib/trees.py" "$@"; }
equal() { trees compare "$@" || fail "after example $number: trees differ: $*"; }
has_quota() { dfsctl 2 quota "$1" | grep -q "^$1 .* 1.0G " || fail "no quota on $1"; }
has_newest_version() { dfsctl 1 status >out && ! head -n 1 out | grep -q version; }

# --- Undoing a mistake
top=$(mnt 1)
trees make "$top/www" && echo welcome >"$top/www/index.html" && cp -a "$top/www" good &&
    dfsctl 1 quota -b 1G /www >/dev/null || fail "setup"
must_within "$LIMIT" has_newest_version
step 1 "snapshot every"
must_within "$LIMIT" named 1 1h-
must_within "$LIMIT" named 1 1d-
hourly=$(named 1 1h- | head -n 1)
trees change "$top/www" && rm -rf "$top/www/index.html" "$top/www/names" &&
    cp -a "$top/www" bad || fail "mistake"

step 1 "snapshot diff"
step 1 "/www.old"
equal good "$top/www.old"
equal bad "$top/www"
step 1 "to undo"
equal good "$top/www"
before=$(grep -o 'before-[^ ]*' out)
sed -n 's/^to undo: //p' out >commands
run_commands 1 || fail "$(cat commands out)"
equal bad "$top/www"
step 1 "snapshot drop"
named 1 before- | grep -qxF "$before" && fail "$before is left"

# --- Backup and restore
step 1 "take mon"
trees change "$top/www.old" && rm -rf "$top/www/data" || fail "change"
step 1 "take tue"
named 1 mon && fail "mon is left"

step 2 "dfsctl import /"
before=$(grep -o 'before-[^ ]*' out)
step 2 "snapshot drop"
named 2 before- && fail "$before is left"
equal "$top" "$(mnt 2)"
has_quota /www

# tar keeps an extended attribute that an increment removes from a directory.
step 1 "tar -xOf"
setfattr -x user.dir backup/files/www.old/xattrs/dir || fail "setfattr"
equal -i own "$top" backup/files

# --- A backup job for cron
next_example "mktemp"
localize <example >job
next_example "* * * sh"
cut -d ' ' -f 6- example | localize >commands
for day in 1 2 3 4 5 6 7; do
	echo $day >backup/dfs-2001010${day}T033000Z.tar
done
archives() { ls backup && cksum backup/dfs-*; }
archives >kept
job_fails() {
	run_commands "$@" && fail "the job succeeds: $*"
	[ -s out ] || fail "the job gives cron nothing to mail: $*"
	archives | diff kept - || fail "the job has failed, but changed the archives: $*"
}
# An empty cluster, an export that has met damage, and outputs that were not stored.
job_fails 3
job_fails 1 'cat mon.tar; echo damage >&2; exit 2'
job_fails 1 'head -c 10240 mon.tar'
job_fails 1 true
run_commands 1 || fail "the job: $(cat out)"
set -- backup/dfs-*
[ $# -eq 7 ] && [ "$(cat "$1")" = 2 ] || fail "the job has kept: $*"
dfsctl 2 import /nightly <"$7" || fail "import"
equal "$top" "$(mnt 2)/nightly"

# --- Restoring from a mirror
step 1 "dfsctl mirror"
equal -i own "$top" backup/mirror
step 3 "mirror.tar"
# The last command has changed the time of the root, and GNU tar records no hard link to a FIFO.
touch -r "$top" "$(mnt 3)" || fail "touch"
for dir in www/special www.old/special; do
	copy=$(mnt 3)/$dir
	rm "$copy/fifo2" && ln "$copy/fifo" "$copy/fifo2" && touch -r "$top/$dir" "$copy" ||
	    fail "link"
done
equal "$top" "$(mnt 3)"

# --- OFFLINE EXPORT
echo "after the last backup" >"$top/last" && cp -a "$top" last || fail "write"
ctl stop 1 || fail "stop"
step 1 "export -S"
dfsctl 2 import /undamaged <backup/last.tar || fail "import"
equal last "$(mnt 2)/undamaged"
has_quota /undamaged/www
sed 's/^# //; s/export/& -k/' example | localize >commands
run_commands 1 || fail "$(cat commands out)"
dfsctl 2 import /left <backup/last.tar || fail "import"
equal last "$(mnt 2)/left"

rmdir examples || fail "examples that were not run: $(cat examples/*)"
