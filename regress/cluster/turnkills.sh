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

# turnkills.sh: two nodes make files, each in a directory that it holds, and have to let go
# again and again; the leader dies, which may have told others of entries without the bytes
# that it sends nobody back, or one of the two, which may be letting go.  The rest go on, and
# what was synced is kept.
#
#	ROUNDS=number	how many (2)

. "$(dirname "$0")/../lib.sh"
ROUNDS=${ROUNDS:-2}
cluster_up 3 -o "ahead yes"

for round in $(count_to "$ROUNDS"); do
	lead=$(leader)
	# shellcheck disable=SC2046
	set -- $(others "$lead")
	maker "$1" "one$round"
	one=$MAKER
	maker "$2" "two$round"
	two=$MAKER
	while touch "$(mnt "$2")/one$round" "$(mnt "$1")/two$round"; do :; done 2>/dev/null &
	toucher=$!
	maker_goes_on "one$round"
	[ $((round % 2)) = 0 ] && victim=$1 || victim=$lead
	kill -0 "$toucher" || fail "touch"
	ctl kill "$victim" || fail "kill"
	maker_goes_on "two$round"
	[ "$victim" = "$1" ] || maker_goes_on "one$round"
	kill "$one" "$two" "$toucher" 2>/dev/null
	wait "$one" "$two" "$toucher"
	ctl start "$victim" && ctl wait "$victim" || fail "not current"
	for node in "$lead" "$1" "$2"; do
		maker_kept "$node" "one$round" || fail "see above"
		maker_kept "$node" "two$round" || fail "see above"
	done
done
must_trees_equal .
dfsctl 1 verify || fail "see above"
