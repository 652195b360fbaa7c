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
# stopped.sh: dfsctl replace and remove accept a node at once after it has stopped, without
# waiting for a ping to fail.

# shellcheck source=regress/lib.sh
. "$(dirname "$0")/../lib.sh"
cluster_up 3

lead=$(leader)
lost=$(others "$lead" | head -n 1)
echo kept >"$(mnt "$lead")/file" || fail "write"

ctl stop "$lost" || fail "stop"
dfsctl "$lead" replace "$lost" || fail "replace"
rm -rf "$CLUSTER/n$lost/db"
ctl start "$lost" || fail "start"
ctl wait "$lost" || fail "not current"
[ "$(cat "$(mnt "$lost")/file")" = kept ] || fail "the file is missing"

all_vote() { [ "$(dfsctl "$lead" show peers | grep -cE ' (leader|follower) ')" -eq 3 ]; }
must_within "$LIMIT" all_vote
ctl stop "$lost" || fail "stop"
dfsctl "$lead" remove "$lost" || fail "remove"
