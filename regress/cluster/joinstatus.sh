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
# joinstatus.sh: while a joining node copies the file system, its status shows the progress
# and the state of its peers.

# shellcheck source=regress/lib.sh
. "$(dirname "$0")/../lib.sh"
cluster_up 2 -f 0
grep -q '^net=netns' "$CLUSTER/cluster" || skip "no network namespaces"

ctl start 1 2 || fail "start"
dfsctl 1 init prod || fail "init"
ctl wait 1 || fail "not current"
random_file "$CLUSTER/data" 65536
put "$CLUSTER/data" "$(mnt 1)/data" || fail "write"
token=$(dfsctl 1 token) || fail "token"

# The copy would take a minute at this rate.
ctl slow 8 2 || skip "no tbf queueing discipline"
dfsctl 2 join "$token" >"$CLUSTER/joined" 2>&1 &
joiner=$!
shows_progress() {
	dfsctl 2 status >"$CLUSTER/status"
	grep -q '^alarm: resync: copying: .* files, [1-9][0-9]* of 64 MB$' "$CLUSTER/status" &&
	    grep -q '^  *1 .* up$' "$CLUSTER/status"
}
must_within "$LIMIT" shows_progress

ctl heal || fail "heal"
wait "$joiner" || fail "join: $(cat "$CLUSTER/joined")"
ctl wait 2 || fail "not current"
must_within "$LIMIT" cmp "$CLUSTER/data" "$(mnt 2)/data"
is_current() { dfsctl 2 status >"$CLUSTER/status"; }
must_within "$LIMIT" is_current
if grep '^alarm: resync' "$CLUSTER/status"; then
	fail "the progress is still shown"
fi
