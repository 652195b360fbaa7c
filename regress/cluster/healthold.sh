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

# healthold.sh: health, status and snapshots with a peer of the last release, which cannot report.

# shellcheck source=regress/lib.sh
. "$(dirname "$0")/../lib.sh"
# shellcheck source=regress/cluster/health.lib
. "$TOP/regress/cluster/health.lib"
OLD=${OLD:-$TOP/target/before}
[ -x "$OLD/dfsd" ] || skip "the last release is not built: sh regress/before"

upgrade() { { with old ctl stop "$1" && ctl start "$1" && ctl wait "$1"; } || fail "upgrade"; }
with old cluster_up 3
reports 1 3 "DFSD UNKNOWN: .*older release$"
upgrade 1
upgrade 2
reports 1 0 "DFSD OK: 0 critical, 0 warning, 2 of 3 nodes reporting$" \
    "notice: node 3: older release: .* unknown: run dfsctl status on it"
dfsctl 1 status | grep -q '^  *-  *-  *3  -$' || fail "$(dfsctl 1 status)"
refused 1 "upgrade all members" snapshot take early
refused 2 "upgrade all members" snapshot drop early
refused 2 "upgrade all members" snapshot every 1h keep 1
refused 1 "upgrade" export
dfsctl 1 show snapshots | grep -q '^total:  *0$' || fail "$(dfsctl 1 show snapshots)"
upgrade 3
all_well 1
must_within "$LIMIT" dfsctl 3 snapshot take late
reports 1 0 "DFSD OK: .* reporting, 0B kept by snapshots, newest .* old$"
