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

# missing.sh: backing files disappear from one node, with or without their checksums and
# their directories.  Whatever finds that first (a read, a write, verify, the scrub or a
# resync), the node gets them from its peers and serves no wrong byte.

# shellcheck source=regress/lib.sh
. "$(dirname "$0")/../lib.sh"
cluster_up 3 -g "scrub 0"

FILES="read nosums nodir write append truncate verify running scrub resync"
backing() { cat "$CLUSTER/$1.backing"; }
is_repaired() { cmp "$CLUSTER/$1" "$(backing "$1")"; }
restart() { if ! ctl start 3 || ! ctl wait 3; then fail "node 3: not current"; fi; }
no_alarm() { ! dfsctl "$1" status | grep "^alarm"; }
# both FILE COMMAND...: on the reference copy and on node 1.
both() {
	name=$1
	shift
	for file in "$CLUSTER/$name" "$(mnt 1)/$name"; do
		"$@" "$file" || fail "$name: $*"
	done
}
overwrite() { printf written | dd of="$1" bs=1 seek=200000 conv=notrunc 2>/dev/null; }
append() { printf appended >>"$1"; }
shorten() { dd if=/dev/null of="$1" bs=1 seek=250001 2>/dev/null; }

for name in $FILES; do
	random_file "$CLUSTER/$name" 701
	put "$CLUSTER/$name" "$(mnt 1)/$name" || fail "write"
	ino=$(python3 -c 'import os, sys; print(os.stat(sys.argv[1]).st_ino)' "$(mnt 1)/$name")
	printf '%s/n3/db/data/%02x/%x\n' "$CLUSTER" $((ino % 256)) "$ino" >"$CLUSTER/$name.backing"
	must_within "$LIMIT" is_repaired "$name"
done
ctl stop 3 || fail "stop"

rm "$(backing read)" "$(backing verify)" || fail "rm"
for name in nosums write append truncate; do
	rm "$(backing $name)" "$(backing $name).sums" || fail "rm"
done
rm -r "$(dirname "$(backing nodir)")" || fail "rm"
both write overwrite
both append append
both truncate shorten
restart
for name in write append truncate; do
	must_within "$LIMIT" is_repaired $name
done
for name in read nosums nodir write append truncate; do
	cmp "$CLUSTER/$name" "$(mnt 3)/$name" || fail "$name"
done

# raftd has this one open.
both running overwrite
must_within "$LIMIT" is_repaired running
rm "$(backing running)" || fail "rm"
dfsctl 1 verify >"$CLUSTER/said" && fail "verify finds nothing"
for name in verify running; do
	grep -qx "    /$name" "$CLUSTER/said" || fail "$name: $(cat "$CLUSTER/said")"
	must_within "$LIMIT" is_repaired $name
done
must_within "$LIMIT" no_alarm 1

ctl stop 3 || fail "stop"
rm "$(backing resync)" || fail "rm"
echo begun >"$CLUSTER/n3/db/resync"
restart
is_repaired resync || fail "the resync has skipped it"

rm "$(backing scrub)" || fail "rm"
sed 's/^scrub 0$/scrub 1G every 1s/' "$(ctl conf 3)" >"$CLUSTER/conf" || fail "conf"
cat "$CLUSTER/conf" >"$(ctl conf 3)"
ctl stop 3 || fail "stop"
restart
must_within "$LIMIT" is_repaired scrub
dfsctl 1 verify || fail "see above"
