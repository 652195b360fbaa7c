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

# walrot.sh: the log on one node's disk is damaged.  What had been durable and
# has changed is named in the message log, whether it is found at the start or when
# another node needs it, and the node is taken in again by the others, without help.
# It is also found where nobody reads.  What a crash tore at the end of the log is cut, and the node catches up.
#
# Needs a disk.

. "$(dirname "$0")/../lib.sh"
cluster_up 3 -g "scrub 8M every 1s"

# wal.py DIRECTORY rot|payload|tear [ENTRY]: on the newest segment, whose layout is told in
# raftd/src/store/wal/mod.rs.  rot flips a bit in a record in the middle of what a mark
# calls durable; tear writes half a record behind the last one.  payload flips one in
# the first record with contents of a file behind that entry, in whatever segment.
cat >"$CLUSTER/wal.py" <<'EOF'
import os, re, struct, sys

where, what, entry = (sys.argv + ["0"])[1:4]
segments = []
for name in os.listdir(where):
    if re.fullmatch(r"\d+", name):
        path = os.path.join(where, name)
        with open(path, "rb") as f:
            magic, number, salt = struct.unpack("<8sQQ", f.read(24))
        if magic == b"dfsdwal1":
            segments.append((number, salt, path))
assert segments, f"{where}: no segments"


def records(salt, data):
    """Index, kind, body's offset and length of each record."""
    at = 4096
    while at + 40 <= len(data):
        magic, kind, its_salt, index, length = struct.unpack_from("<4sB3xQQI", data, at)
        if magic != b"dfWR" or its_salt != salt:
            up = (at + 4095) // 4096 * 4096
            if up == at:
                return
            at = up
            continue
        yield index, kind, at + 40, length
        at += (40 + length + 7) // 8 * 8


def durable(found):
    """Where records of that kind are which a mark in the segment calls durable."""
    marks = [struct.unpack_from("<QQ", data, body) for _, kind, body, _ in found if kind == 2]
    to = max([at for segment, at in marks if segment == number], default=0)
    return [(body, length) for index, kind, body, length in found
            if kind in ((3, 4) if what == "rot" else (3,)) and index > int(entry)
            and body + length < to]


for number, salt, path in sorted(segments, reverse=what != "payload"):
    with open(path, "rb") as f:
        data = f.read()
    found = list(records(salt, data))
    if found and found[0][1] == 1 and (what != "payload" or durable(found)):
        break
else:
    sys.exit("no segment in use")
end = found[-1][2] + found[-1][3]
with open(path, "r+b") as f:
    if what == "tear":
        at = (end + 7) // 8 * 8
        if at % 4096:
            at = (at + 4095) // 4096 * 4096
        f.seek(at)
        f.write(struct.pack("<4sB3xQQIII", b"dfWR", 4, salt, 999999, 5000, 1, 1) + b"torn" * 300)
    else:
        inside = durable(found)
        assert inside, f"nothing durable in {path}"
        body, length = inside[len(inside) // 2 if what == "rot" else 0]
        at = body + length // 2
        f.seek(at)
        f.write(bytes([data[at] ^ 0x10]))
print(f"{number:06d} {at}")
EOF
wal() { python3 -B "$CLUSTER/wal.py" "$CLUSTER/n$1/db/wal" "$2" "${3:-0}"; }

was=$(leader)
# shellcheck disable=SC2046
set -- $(others "$was")
victim=$1
for n in $NODE_LIST; do
	mkdir "$(mnt "$n")/w$n" || fail "mkdir"
	writer "$n" "$(mnt "$n")/w$n"
done
for n in $NODE_LIST; do
	must_within "$LIMIT" writer_has "$n" 50
done

# --- torn
ctl kill "$victim" || fail "kill"
torn=$(wal "$victim" tear) || fail "tear"
echo "node $victim: half a record behind the end, segment ${torn% *} at ${torn#* }"
ctl start "$victim" || fail "torn: start"
ctl wait "$victim" || fail "torn: node $victim: not current"
for n in $(others "$victim"); do
	writer_goes_on "$n" 20
	writer_no_error "$n"
done
writers_stop
for n in $NODE_LIST; do
	for m in $NODE_LIST; do
		writer_kept "$n" "$(mnt "$m")/w$n" ||
		    fail "torn: writer $n: lost on node $m"
	done
done
must_trees_equal .

# --- rotten
# healed N WHAT: node N has said what is wrong, and is as good as new.
healed() {
	ctl wait "$1" || fail "$2: node $1: not current"
	grep -q "wal: corrupt\|corrupt record at" "$(ctl log "$1")" || fail "$2: not in the log"
	grep -qi panicked "$(ctl log "$1")" && fail "$2: panic"
	for n in $NODE_LIST; do
		must_within "$LIMIT" all_vote "$n"
	done
	must_trees_equal .
}
all_vote() { [ "$(dfsctl "$1" show peers | grep -cE " (leader|follower) ")" -eq 3 ]; }
ctl stop "$victim" || fail "stop"
rot=$(wal "$victim" rot) || fail "rot"
segment=${rot% *}
echo "node $victim: a bit flipped in segment $segment at ${rot#* }"
for n in $(others "$victim"); do
	echo "$n" >"$(mnt "$n")/without.$n" || fail "rot: write on node $n"
done
ctl start "$victim" || fail "rot: start"
healed "$victim" rot
grep -q "segment $segment" "$(ctl log "$victim")" || fail "rot: segment $segment not in the log"

# --- rotten under a leader, which sends it to one that was down
was=$(leader)
# shellcheck disable=SC2046
set -- $(others "$was")
ctl stop "$1" || fail "stop"
has=$(dfsctl "$was" status | sed -n 's/.*, applied \([0-9]*\).*/\1/p')
# More than a node keeps in memory, so that it reads what the disk has.
# Larger ones would not be in the segments.
random_file "$CLUSTER/data" 900
for n in $(count_to 30); do
	put "$CLUSTER/data" "$(mnt "$2")/large.$n" || fail "write"
done
: >"$(ctl log "$was")"
rot=$(wal "$was" payload "$has") || fail "payload"
echo "node $was: a bit flipped in segment ${rot% *} at ${rot#* }, which it uses"
# It sends the log, also if another one leads by now.
must_within "$LIMIT" dfsctl "$was" transfer "$was"
ctl start "$1" && ctl wait "$1" || fail "in use: node $1"
must_within "$LIMIT" grep -q "wal: corrupt" "$(ctl log "$was")"
healed "$was" "in use"

# --- while it runs, where nobody reads
was=$(leader)
set -- $(others "$was")
: >"$(ctl log "$1")"
rot=$(wal "$1" rot) || fail "unread"
echo "node $1: a bit flipped in segment ${rot% *} at ${rot#* }, while it runs"
must_within 120 grep -q "wal: corrupt" "$(ctl log "$1")"
healed "$1" unread
