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

# turns.sh: nodes that all make many files in one directory take turns in answering ahead;
# and one that makes a few does not keep another from it.

. "$(dirname "$0")/../lib.sh"
cluster_up 3 -o "ahead yes"

# make N NAME COUNT SECONDS: so many files, with a pause after each.
make() {
	python3 -B - "$(mnt "$1")/$2" "$3" "$4" "$1" <<'END'
import os, sys, time
d, count, pause = sys.argv[1], int(sys.argv[2]), float(sys.argv[3])
os.makedirs(d, exist_ok=True)
for n in range(count):
    with open(f"{d}/{sys.argv[4]}.{n}", "x") as f:
        f.write(f"{n}")
    time.sleep(pause)
END
}
# has_answered N BEFORE LEAST: so many changes since then.
has_answered() {
	answers=$(($(answered "$1") - $2))
	echo "node $1: $answers changes answered ahead"
	[ "$answers" -ge "$3" ] || fail "node $1 did not have its turn"
}

# Who writes a long file does not: others would wait for all that is on its way.
one=$(answered 1)
dd if=/dev/zero of="$(mnt 1)/long" bs=1M count=64 2>/dev/null || fail "write"
answers=$(($(answered 1) - one))
echo "node 1: $answers writes of a long file answered ahead"
[ "$answers" -lt 8 ] || fail "node 1 took the tree for a long file"

one=$(answered 1) two=$(answered 2)
make 1 much 3000 0 & first=$!
make 2 much 3000 0 & second=$!
wait "$first" && wait "$second" || fail "make"
has_answered 1 "$one" 1000
has_answered 2 "$two" 1000

# Programs tell by its ctime that a file has changed, whoever has the turn.
python3 -B "$TOP/regress/cluster/nodes.py" 120 <<'EOF' || fail "see above"
def changer(i):
    one, two = (f"{MOUNTS[i]}/times.{i}.{name}" for name in ("one", "two"))
    seen = []
    for n in range(1000):
        mkfile(one)
        seen.append(os.stat(one).st_ctime_ns)
        for call, *args in (os.link, one, two), (os.chmod, two, 0o600), (os.unlink, one), (os.rename, two, one):
            call(*args)
            seen.append(os.stat(two if there(two) else one).st_ctime_ns)
        os.unlink(one)
    late = sum(b > a for a, b in zip(seen, seen[1:]))
    same(late, len(seen) - 1, "changes with a later ctime than the one before")
    return True
processes(2, changer)
EOF

one=$(answered 1)
make 3 few 1000 0.2 2>/dev/null & few=$!
must_within "$LIMIT" is_there "$(mnt 1)/few/3.1"
make 1 most 6000 0 || fail "make"
kill "$few"
wait "$few" 2>/dev/null
has_answered 1 "$one" 6000

has() { [ "$(ls "$(mnt "$1")/$2" | wc -l)" -eq "$3" ]; }
for node in $NODE_LIST; do
	must_within "$LIMIT" has "$node" much 6000
	must_within "$LIMIT" has "$node" most 6000
done
dfsctl 1 verify || fail "see above"
