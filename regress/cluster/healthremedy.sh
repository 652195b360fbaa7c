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

# healthremedy.sh: dfsctl health reports wrong addresses, and each remedy works as printed.

# shellcheck source=regress/lib.sh
. "$(dirname "$0")/../lib.sh"
# shellcheck source=regress/cluster/lib/health.lib
. "$TOP/regress/cluster/lib/health.lib"
cluster_join 3
all_well 1

# Runs the command at the end of the last report, which must end the problem.
apply_remedy() {
	remedy=$(sed -n 's/^warning: .* run //p' "$CLUSTER/health" | sed 's/^dfsctl/dfsctl 1/')
	eval "$remedy" || fail "$remedy"
	all_well 1
}

# --- addresses, which only a private network can change

grep -q '^net=netns' "$CLUSTER/cluster" || exit 0
for n in 1 3; do
	dfsctl 1 address "$n" "$(ctl addr "$n")" 7555 || fail "address"
	reports 1 1 "warning: node $n: address: recorded as .*:7555, but"
	apply_remedy
done

# All nodes move at once.  The leader must correct its own address too.
for n in 1 2 3; do
	old=$(ctl addr "$n")
	new=${old%.*}.10$n
	ctl exec "$n" ip addr flush dev eth0 || fail "ip"
	ctl exec "$n" ip addr add "$new/24" dev eth0 || fail "ip"
	sed -i "s/^listen on .*/listen on 0.0.0.0/" "$(ctl conf "$n")"
	echo "discover file \"$CLUSTER/addresses\"" >>"$(ctl conf "$n")"
	echo "$new" >>"$CLUSTER/addresses"
done
chmod 644 "$CLUSTER/addresses"
# "ctl start" would bring the old addresses back.
for n in 1 2 3; do
	dfsctl "$n" restart || fail "restart"
done
knows_all() { [ "$(dfsctl "$1" show peers | grep -c '\.10[123] ')" -eq 3 ]; }
for n in 1 2 3; do
	must_within "$LIMIT" knows_all "$n"
done
all_well 1
