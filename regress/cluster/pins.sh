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

# pins.sh: a node that has caught up drops the keys that it has wrongly accepted
# while it was behind, and does not pass them on when it leads.

# shellcheck source=regress/lib.sh
. "$(dirname "$0")/../lib.sh"
cluster_up 3

pins() { cut -d ' ' -f 1-4 "$CLUSTER/n$1/db/peers"; }
has_addresses() { [ "$(pins "$1" | awk 'NF == 4' | wc -l)" -eq 3 ]; }
has_pins() { [ "$(pins "$1")" = "$2" ]; }

for n in $NODE_LIST; do
	must_within "$LIMIT" has_addresses "$n"
done
right=$(pins 1)
first=$(leader)
stale=$(others "$first" | awk '{ print $1; exit }')
third=$((6 - first - stale))

ctl stop "$stale" || fail "stop"
key=$(printf '%064d' 7)
pins "$stale" | awk -v third="$third" -v key="$key" '
	$1 == third { $3 = key }
	{ print }
	END { print 9, "0000000000000009", key, "127.0.0.1:9" }' >"$CLUSTER/planted"
cat "$CLUSTER/planted" >"$CLUSTER/n$stale/db/peers" || exit 1
ctl start "$stale" || fail "start"
ctl wait "$stale" || fail "wait"
must_within "$LIMIT" has_pins "$stale" "$right"

# The other two form the majority now, so the corrected key is in use.
ctl kill "$first" || fail "kill"
echo text >"$(mnt "$stale")/file" || fail "write"
[ "$(cat "$(mnt "$third")/file")" = text ] || fail "read"
has_pins "$third" "$right" || fail "node $third has taken a wrong key"
