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

# export.sh: dfsctl export and snapshot diff.  GNU tar, bsdtar and pax extract the archives.  A
# reader that stalls or dies harms nobody, and damage is either an error or listed.

# shellcheck source=regress/lib.sh
. "$(dirname "$0")/../lib.sh"
[ "$(uname -s)" = Linux ] || skip "needs GNU tar and extended attributes"
for program in bsdtar pax; do
	command -v $program >/dev/null || skip "no $program"
done
export LC_ALL=C.UTF-8
cluster_up 1 -g "scrub 0"

python3 -B "$TOP/regress/cluster/nodes.py" 300 \
    <"$TOP/regress/cluster/programs/export.py" || fail "see above"
