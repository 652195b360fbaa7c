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

# powercut.sh: all nodes lose their power, and their disks all that was not flushed, while
# large files are appended to, written over, cut and removed.  What was synced is there, and
# no node needs the others for its log.  One that was away is sent what the files had then.
# Nobody reads what a backing file has behind its end.
#
#	ROUNDS=number	power cuts (3)
#	DISKFS=names	file systems of the nodes (ext4 xfs btrfs)

. "$(dirname "$0")/../lib.sh"
[ -c /dev/loop-control ] || skip "no loop devices"
DISKFS=${DISKFS:-ext4 xfs btrfs}
cluster_up 3
loops_up || skip "no disks of their own"
ROUNDS=${ROUNDS:-3}

# steps.py write|check FILE NOTES: the writer notes each step when it is synced.  The file
# must be as after the last of them; each byte of it may be as after the next.
cat >"$CLUSTER/steps.py" <<'END'
import itertools, os, random, sys

what, path, notes = sys.argv[1:]
MIB = 1 << 20
draw = random.Random(os.path.basename(notes))
pool = draw.randbytes(4 * MIB)
model = bytearray()


def step():
    """Offset and bytes, or the new size and none."""
    kind, inside = draw.randrange(10), draw.randrange(len(model) + 1)
    if kind == 0 or len(model) > 16 * MIB:
        del model[draw.choice((0, inside)):]
        return len(model), None
    at, begin = inside if kind < 3 else len(model), draw.randrange(MIB)
    data = pool[begin:begin + draw.choice((5000, MIB, 2 * MIB, 3 * MIB - 1))]
    model[at:at + len(data)] = data
    return at, data


if what == "write":
    fd = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL)
    with open(notes, "w") as noted:
        for n in itertools.count():
            at, data = step()
            if data is None:
                os.ftruncate(fd, at)
            else:
                assert os.pwrite(fd, data, at) == len(data)
            os.fsync(fd)
            print(n, file=noted, flush=True)
for _ in open(notes):
    step()
old, found = bytes(model), open(path, "rb").read()
step()
assert min(len(old), len(model)) <= len(found) <= max(len(old), len(model)), "size"
for at in range(0, len(found), 4096):
    if found[at:at + 4096] not in (old[at:at + 4096], model[at:at + 4096]):
        for n in range(at, min(at + 4096, len(found))):
            assert found[n] in old[n:n + 1] + model[n:n + 1], f"byte {n}"
END
steps() { python3 -B "$CLUSTER/steps.py" "$1" "$(mnt "$2")/$3" "$CLUSTER/notes.$3"; }
has_steps() { [ "$(wc -l <"$CLUSTER/notes.$1")" -ge "$2" ]; }

for round in $(count_to "$ROUNDS"); do
	[ $((round % 3)) -ne 2 ] || ctl kill 3 || fail "kill"
	pids=
	for n in 1 2; do
		must_within "$LIMIT" touch "$(mnt $n)/last"
		rm -f "$(mnt $n)/$n.$((round - 1))" || fail "remove"
		steps write $n "$n.$round" 2>/dev/null &
		pids="$pids $!"
	done
	for n in 1 2; do
		must_within "$LIMIT" has_steps "$n.$round" $((10 + round * 7 % 20))
	done
	ctl kill 1 2 3 || fail "kill"
	# shellcheck disable=SC2086
	wait $pids
	for n in $NODE_LIST; do
		power_cut "$n"
		is_swept "$n" || has_placed=yes
	done
	ctl start 1 2 3 && ctl wait 1 2 3 || fail "round $round: not current"
	for n in $NODE_LIST; do
		steps check "$n" "1.$round" && steps check "$n" "2.$round" ||
		    fail "round $round: node $n"
	done
done
[ -n "$has_placed" ] || fail "all has gone through the log"
dfsctl 1 verify || fail "see above"
if grep -i 'panicked\|wal: corrupt\|starting a resync' "$CLUSTER"/n*/log; then
	fail "see above"
fi

# As when an append is not agreed on yet.
random_file "$CLUSTER/data" 10
put "$CLUSTER/data" "$(mnt 1)/last" && cmp "$CLUSTER/data" "$(mnt 2)/last" || fail "write"
ino=$(stat -c %i "$(mnt 2)/last")
backing=$CLUSTER/n2/db/data/$(printf %02x/%x $((ino % 256)) "$ino")
for more in /dev/zero /dev/urandom; do
	dd if=$more of="$backing" bs=4k seek=3 count=9 2>/dev/null || fail "dd"
	dd if="$(mnt 2)/last" iflag=direct bs=64k 2>/dev/null | cmp - "$CLUSTER/data" ||
	    fail "$more behind the end is read"
done

# Nothing is left over.
rm "$(mnt 1)"/* || fail "remove"
is_empty() { is_swept "$1" && [ -z "$(find "$CLUSTER/n$1/db/data" -type f)" ]; }
for n in $NODE_LIST; do
	must_within $((2 * LIMIT)) is_empty "$n"
done
