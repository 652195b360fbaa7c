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

# untar.sh: the leadership changes ten times while one archive is unpacked: everywhere all
# of it is there, as it was packed.

. "$(dirname "$0")/../lib.sh"
cluster_up 3
CHANGES=${CHANGES:-10}

mkdir "$CLUSTER/packed" && python3 -B - "$CLUSTER/packed" <<'END' || fail "pack"
import os, random, sys
random.seed(1)
os.chdir(sys.argv[1])
for d in range(40):
    os.makedirs(f"{d % 7}/{d}")
    for n in range(40):
        path = f"{d % 7}/{d}/{n}"
        with open(path, "wb") as f:
            f.write(random.randbytes(random.choice([0, 10, 1000, 5000, 60000])))
        os.chmod(path, random.choice([0o644, 0o600, 0o755, 0o444]))
        os.utime(path, (1e9 + d, 1e9 + n))
    os.symlink(f"{n}", f"{d % 7}/{d}/last")
    os.utime(f"{d % 7}/{d}/last", (1e9, 1e9), follow_symlinks=False)
END

# All there is to know of the files below $1.
known() {
	(cd "$1" && find . ! -type d -printf '%P %y %m %s %T@ %l\n' -o -printf '%P %m\n' |
	    LC_ALL=C sort && find . -type f -exec cksum {} + | LC_ALL=C sort)
}
known "$CLUSTER/packed" >"$CLUSTER/known"

# The archive has that tree as 1, 2 and so on, and goes on for as long as it takes.
: >"$CLUSTER/names"
python3 -B - "$CLUSTER" <<'END' | tar xvpf - -C "$(mnt 1)" >>"$CLUSTER/names" &
import os, sys, tarfile
os.chdir(sys.argv[1])
trees = 0
with tarfile.open(fileobj=sys.stdout.buffer, mode="w|", format=tarfile.GNU_FORMAT) as tar:
    while trees == 0 or not os.path.exists("w.stop"):
        trees += 1
        tar.add("packed", f"{trees}")
with open("trees", "w") as f:
    print(trees, file=f)
END
tar=$!
changes() { was=$(leader) && dfsctl 2 transfer && is_not_leader "$was"; }
names() { wc -l <"$CLUSTER/names"; }
goes_on() { [ "$(names)" -gt $((had + 50)) ]; }
for n in $(count_to "$CHANGES"); do
	had=$(names)
	must_within "$LIMIT" goes_on
	must_within "$LIMIT" changes
done
: >"$CLUSTER/w.stop"
wait $tar || fail "tar"
trees=$(cat "$CLUSTER/trees") || fail "the archive has no end"
sync "$(mnt 1)"
echo "$CHANGES changes of leader while an archive of $trees trees was unpacked"
for node in $NODE_LIST; do
	ctl wait "$node" || fail "not current"
	for unpacked in $(count_to "$trees"); do
		known "$(mnt "$node")/$unpacked" | diff "$CLUSTER/known" - ||
		    fail "node $node: not as it was packed"
	done
done
dfsctl 1 verify || fail "see above"
