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

# backupsteps.sh: the examples of "Undoing a mistake" and "Backup and restore" in dfsd(8) work as
# printed.  Only their local paths and the times in the names of snapshots are replaced.

# The commands in single quotes are for the examples' shell, and fail does not return.
# shellcheck disable=SC2015,SC2016
# shellcheck source=regress/lib.sh
. "$(dirname "$0")/../lib.sh"
[ "$(uname -s)" = Linux ] || skip "needs GNU tar and extended attributes"

# Two clusters of one node each: the original, and the one that is restored.
cluster_up 2 -f 0
ctl start 1 2 || fail "start"
for n in 1 2; do
	dfsctl $n init prod >/dev/null && ctl wait $n || fail "init"
done
cd "$CLUSTER" && mkdir -m 700 backup bin examples || exit 1

awk '
	/^\.S[hs]/ { inside = /Undoing a mistake|Backup and restore/ }
	/^\.Ed/ { file = "" }
	file != "" { sub(/^\\&/, ""); print >file }
	inside && /^\.Dl/ { exit 1 }
	inside && /^\.Bd/ { file = "examples/" ++n }' "$TOP/man/dfsd.8" || fail "write examples with .Bd"

# The examples reach only node $NODE.
cat >bin/dfsctl <<'END'
#!/bin/sh
[ "$1" = -D ] || set -- -s "$CLUSTER/n$NODE/dfsd.sock" "$@"
exec "$BIN/dfsctl" "$@"
END
cat >bin/rcctl <<'END'
#!/bin/sh
[ "$*" = "stop dfsd" ] && exec sh "$TOP/regress/cluster/ctl" -d "$CLUSTER" stop "$NODE"
END
chmod +x bin/* || exit 1

# step NODE TEXT: runs the next example, which must contain TEXT and print the lines that it shows.
number=0 hourly='' before=''
step() {
	number=$((number + 1))
	grep -qF -e "$2" examples/$number || fail "example $number lacks \"$2\""
	sed -n 's/^# //p' examples/$number |
	    sed -e "s/1h-[0-9TZ]*/$hourly/; s/before-[a-z]*-[0-9TZ]*/$before/" \
	    -e 's|/backup/|"$CLUSTER"/backup/|g; s|/var/db/dfsd|"$CLUSTER/n$NODE/db"|' >commands
	NODE=$1 TOP=$TOP PATH=$CLUSTER/bin:$PATH sh -e commands >out 2>&1 ||
	    fail "$(cat commands out)"
	without_times <out >printed
	grep -v '^# ' examples/$number | without_times | grep -vxFf printed &&
	    fail "not in the output of: $(cat commands out)"
	rm examples/$number
}
without_times() { sed 's/[0-9]*T[0-9]*Z[.0-9]*//'; }
# named NODE PREFIX: the names of such snapshots; fails if there are none.
named() { dfsctl "$1" show snapshots | grep -v 'dropping$' | grep -o "^$2[^ ]*"; }
trees() { python3 -B "$TOP/regress/cluster/trees.py" "$@"; }
equal() { trees compare "$@" || fail "after example $number: trees differ: $*"; }
has_quota() { dfsctl 2 quota "$1" | grep -q "^$1 .* 1.0G " || fail "no quota on $1"; }

# --- Undoing a mistake
top=$(mnt 1)
trees make "$top/www" && echo welcome >"$top/www/index.html" && cp -a "$top/www" good &&
    dfsctl 1 quota -b 1G /www >/dev/null || fail "setup"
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
step 1 "restore before-"
equal bad "$top/www"
step 1 "snapshot drop"
named 1 before- | grep -qxF "$before" && fail "$before is left"

# --- Backup and restore
step 1 "take mon"
trees change "$top/www.old" && rm -rf "$top/www/data" || fail "change"
step 1 "take tue"
step 1 "drop mon"

step 2 "dfsctl import /"
before=$(grep -o 'before-[^ ]*' out)
step 2 "snapshot drop"
named 2 before- && fail "$before is left"
equal "$top" "$(mnt 2)"
has_quota /www

# As dfsctl(8) says, tar leaves the attribute that a directory has lost.
step 1 "tar -xOf"
setfattr -x user.dir backup/files/www.old/xattrs/dir || fail "setfattr"
equal -i own "$top" backup/files
step 1 "mirror"
equal -i own "$top" backup/mirror

echo "after the last backup" >"$top/last" && cp -a "$top" last || fail "write"
step 1 "rcctl stop"
step 1 "export -S"
dfsctl 2 import /undamaged <backup/last.tar || fail "import"
equal last "$(mnt 2)/undamaged"
has_quota /undamaged/www
step 1 "export -kS"
dfsctl 2 import /left <backup/last.tar || fail "import"
equal last "$(mnt 2)/left"

rmdir examples || fail "examples that were not run: $(cat examples/*)"
