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

# ctloptions.sh: ctl writes each mount option once, and prefers its own arguments to OPTIONS.

# shellcheck source=regress/lib.sh
. "$(dirname "$0")/../lib.sh"

export OPTIONS='async append yes
async close yes
timeout 20
subtree "/another directory"
noexec yes'
cluster_up 1 -o "async close no" -o "timeout 10" -o 'subtree "/"' -o "local lock yes"

written=$(sed -n '/^mount /,/^}/s/^	//p' "$(ctl conf 1)")
[ "$written" = 'async close no
timeout 10
subtree "/"
local lock yes
async append yes
noexec yes' ] || fail "the mount has these options: $written"
