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

# restored.sh: a node comes back with its data directory as it was some time ago, as a
# guest does that was restored.  It has forgotten what it acknowledged since, is told so,
# and is taken in again, while the others write.

. "$(dirname "$0")/../lib.sh"
cluster_up 3

votes() { dfsctl "$here" status | grep -q "^[* ] *$1 .* up\$"; }
# What the other node knows of the log that it has by now.
knows() { dfsctl "$here" status | tr '*' ' ' | awk -v n="$1" '$1 == n { print $4 }'; }
knows_more() { [ "$(knows "$1")" -gt "$2" ]; }
is_told() { grep -q "an old copy of the data directory" "$(ctl log "$1")"; }
copied() {
	ctl stop "$1" || fail "stop"
	cp -Rp "$CLUSTER/n$1/db" "$CLUSTER/old.$1" || fail "copy"
	ctl start "$1" && ctl wait "$1" || fail "not current"
}
# All that they have written since the copies were made is gone.
restored() {
	ctl kill "$@" || fail "kill"
	for n in "$@"; do
		rm -rf "$CLUSTER/n$n/db" && mv "$CLUSTER/old.$n" "$CLUSTER/n$n/db" ||
		    fail "mv"
	done
	ctl start "$@" || fail "start"
}

lead=$(leader)
# shellcheck disable=SC2046
set -- $(others "$lead")
here=$1 away=$2
mkdir "$(mnt "$here")/d" || fail "mkdir"
copied "$away"
had=$(knows "$away")
writer busy "$(mnt "$here")/d"
writer_goes_on busy 100
must_within "$LIMIT" knows_more "$away" $((had + 100))
restored "$away"
must_within "$LIMIT" is_told "$away"
must_within "$LIMIT" votes "$away"
ctl wait "$away" || fail "not current"
for n in $(count_to 50); do
	echo "$n" >"$(mnt "$away")/d/again.$n" || fail "write"
done
writer_goes_on busy 20
writers_stop
writer_no_error busy
writer_kept busy "$(mnt "$away")/d" || fail "see above"
dfsctl "$here" verify || fail "see above"

# Two at once are a majority that has forgotten.  Only the third has all by then.
lead=$(leader)
# shellcheck disable=SC2046
set -- $(others "$lead")
copied "$1"
copied "$2"
mkdir "$(mnt "$lead")/e" || fail "mkdir"
for n in $(count_to 100); do
	echo "$n" >"$(mnt "$lead")/e/$n" || fail "write"
done
restored "$@"
ctl wait "$lead" "$@" || fail "not current"
for n in $NODE_LIST; do
	[ "$(cat "$(mnt "$n")"/e/* | wc -l)" -eq 100 ] || fail "node $n: files are lost"
done
dfsctl "$lead" verify || fail "see above"
must_trees_equal .
if grep -i 'panicked\|diverged from this node' "$CLUSTER"/n*/log; then
	fail "see above"
fi
