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

# nginx.sh: on each node, nginx serves from a bind mount in another mount namespace and a writer
# keeps a file open, while each node in turn is upgraded, has its raftd killed and is resynced.
# No request fails and no acknowledged write is lost.  The longest pauses are printed.

# shellcheck source=regress/lib.sh
. "$(dirname "$0")/../lib.sh"
export SERVER="$TOP/target/tools/nginx/usr/sbin/nginx"
[ -x "$SERVER" ] || skip "no nginx"
cluster_up 3 -o "ahead no"
private_programs

python3 -B "$TOP/regress/cluster/nodes.py" $((10 * LIMIT)) \
    <"$TOP/regress/cluster/programs/nginx.py" || fail "see above"
dfsctl 1 verify || fail "see above"
