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

# absent.sh: a node that is stalled, paused, stopped or killed keeps its open files, and does not
# keep the space of the files that the others replace.

# shellcheck source=regress/lib.sh
. "$(dirname "$0")/../lib.sh"
[ "$(uname -s)" = Linux ] || skip "needs fsfreeze"
cluster_up 3
loops_up || skip "no loop devices"

python3 -B "$TOP/regress/cluster/nodes.py" $((3 * LIMIT)) \
    <"$TOP/regress/cluster/programs/absent.py" || fail "see above"
must_trees_equal .
