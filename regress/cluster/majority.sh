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

# majority.sh: two data nodes and a witness serve whichever one is lost.  First the
# witness has more log than the surviving data node.  Then, in each of ROUNDS rounds
# drawn by SEED, one node is killed or cut off under writers.  Prints the longest time
# to service, and the longest time to a write on every node after a cut has healed.

# shellcheck source=regress/lib.sh
. "$(dirname "$0")/../lib.sh"
ROUNDS=${ROUNDS:-3}
SEED=${SEED:-1}
cluster_up 3 -f 0
grep -q '^net=netns' "$CLUSTER/cluster" || skip "no network namespaces"
{ ctl start 1 2 3 && ctl stop 3; } || fail "start"
sed -i '/^mount/,$d' "$(ctl conf 3)"
{ ctl start 3 && dfsctl 1 init test; } || fail "init"
dfsctl 2 join "$(dfsctl 1 token)" || fail "join"
dfsctl 3 join -w "$(dfsctl 1 token)" || fail "join -w"
random_file "$CLUSTER/data" 4

# writes NAME NODE...: waits until each of these data nodes has synced a new file.
writes() {
	name=$1
	shift
	for n in "$@"; do
		[ "$n" -eq 3 ] || must_within "$LIMIT" put "$CLUSTER/data" "$(mnt "$n")/$name.$n"
	done
}
back() { { ctl start "$1" && must_within "$LIMIT" dfsctl "$1" status; } || fail "start"; }
is_after() { [ "$(now_ms)" -ge "$1" ]; }
max() { echo $(($1 > $2 ? $1 : $2)); }

must_within "$LIMIT" dfsctl 2 transfer 2
ctl stop 1 || fail "stop"
writes missed 2
{ ctl kill 2 && ctl start 1; } || fail "start"
writes resumed 1
cmp "$CLUSTER/data" "$(mnt 1)/missed.2" || fail "the witness's log was lost"
back 2

# The victim, the fault, and the milliseconds that it lasts after service has resumed.
awk -v seed="$SEED" -v n="$ROUNDS" 'BEGIN {
	srand(seed)
	for (i = 1; i <= n; i++)
		print i, int(rand() * 3) + 1, (rand() < 0.5 ? "kill" : "cut"), int(rand() * 4000)
}' >"$CLUSTER/rounds"
service=0 healed=0
while read -r round victim fault lasts <&3; do
	for n in 1 2; do
		must_within "$LIMIT" mkdir -p "$(mnt "$n")/$round.$n"
		writer "$round.$n" "$(mnt "$n")/$round.$n"
	done
	writer_goes_on "$round.1" 5
	writer_goes_on "$round.2" 5
	lead=$(leader)

	start=$(now_ms)
	ctl "$fault" "$victim" || fail "$fault"
	# shellcheck disable=SC2046
	writes "during$round" $(others "$victim")
	took=$(($(now_ms) - start))
	service=$(max "$service" "$took")
	line="round $round: leader $lead, $fault $victim: service after $took ms"
	must_within "$LIMIT" is_after $(($(now_ms) + lasts))

	if [ "$fault" = cut ]; then
		ctl heal || fail "heal"
		start=$(now_ms)
		writes "after$round" 1 2
		took=$(($(now_ms) - start))
		healed=$(max "$healed" "$took")
		line="$line, writes $took ms after healing"
	fi
	back "$victim"
	echo "$line"
	writers_stop
	for n in 1 2; do
		[ "$n" -eq "$victim" ] || writer_no_error "$round.$n"
		for m in 1 2; do
			must_within "$LIMIT" writer_kept "$round.$n" "$(mnt "$m")/$round.$n"
		done
	done
done 3<"$CLUSTER/rounds"
echo "seed $SEED, $ROUNDS rounds: service within $service ms (target 5000)," \
    "writes within $healed ms after healing (target 3000)"
dfsctl 1 verify || fail "see above"
