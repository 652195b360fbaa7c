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

# archives.sh: dfsctl import reads compressed archives, the forms of other programs, and all that
# export writes, at any depth.  import -n agrees with it.

# shellcheck source=regress/lib.sh
. "$(dirname "$0")/../lib.sh"

[ "$(uname -s)" = Linux ] || skip "needs extended attributes and /proc"
cluster_up 1

for program in ${PROGRAMS:-archives roundtrip}; do
	python3 -B "$TOP/regress/cluster/nodes.py" 300 \
	    <"$TOP/regress/cluster/programs/$program.py" || fail "see above"
done
