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

# metarot.sh: the disk of one node has changed a file in the database of names
# and attributes.  Nobody reads it wrong there, the message log names it, and the node
# takes the tree of the others by itself, even where raftd dies of it.

. "$(dirname "$0")/../lib.sh"
cluster_up 3

was=$(leader)
# shellcheck disable=SC2046
set -- $(others "$was")
victim=$1
other=$2
echo "the contents of the file" >"$CLUSTER/good"
put "$CLUSTER/good" "$(mnt "$was")/file" || fail "write"
# To read it sets no time of access any more, which would be a change some
# seconds later, once all nodes know of this one.
touch -a -t 203512312359 "$(mnt "$was")/file" || fail "touch"
is_touched() { ls -lu "$(mnt "$1")/file" | grep 2035; }
for n in $NODE_LIST; do
	must_within "$LIMIT" is_touched "$n"
done
mkdir "$(mnt "$was")/d" || fail "mkdir"
for n in $(count_to 50); do
	echo "$n" >"$(mnt "$was")/d/$n" || fail "write $n"
done
must_trees_equal .
ino=$(ls -i "$(mnt "$was")/file" | awk '{ print $1 }')

damage() {
	ctl stop "$victim" || fail "stop"
	python3 -B - "$CLUSTER/n$victim/db/meta/data.mdb" <<'END' || fail "not found"
import sys

with open(sys.argv[1], "r+b") as f:
    data = f.read()
    what = b"the contents of"
    assert what in data
    f.seek(0)
    f.write(data.replace(what, b"the CONTENTS of"))
END
}

damage

ctl start "$victim" || fail "start"
ctl wait "$victim" || fail "node $victim: not current"
wrong="inode $ino: wrong checksum"
is_right() {
	cat "$(mnt "$victim")/file" >"$CLUSTER/read" 2>/dev/null || return 1
	cmp -s "$CLUSTER/good" "$CLUSTER/read" || {
		: >"$CLUSTER/wrong"
		return 1
	}
}
must_within "$LIMIT" is_right
grep -q "$wrong" "$(ctl log "$victim")" || fail "not in the log"
grep -q "starting a resync" "$(ctl log "$victim")" || fail "not mended"
ctl wait "$victim" || fail "node $victim: not current again"
no_alarm() { ! dfsctl "$victim" status | grep "^alarm"; }
must_within "$LIMIT" no_alarm

# The same when the cluster changes the file before anybody reads it there.
damage
ctl start "$victim" || fail "start"
chmod 600 "$(mnt "$other")/file" || fail "chmod"
is_changed() { ls -l "$(mnt "$victim")/file" | grep -q "^-rw-------"; }
must_within "$LIMIT" is_changed
must_within "$LIMIT" is_right
echo new >"$(mnt "$victim")/d/new" || fail "write on node $victim"
must_trees_equal .
dfsctl "$victim" verify || fail "see above"
[ ! -e "$CLUSTER/wrong" ] || fail "somebody has read it wrong"

# A record that seems to be larger than the file: who reads it gets a signal.
ctl stop "$victim" || fail "stop"
python3 -B - "$CLUSTER/n$victim/db/meta/data.mdb" "$ino" <<'END' || fail "not found"
import struct
import sys

key = b"i" + struct.pack(">Q", int(sys.argv[2]))
with open(sys.argv[1], "r+b") as f:
    data = f.read()
    found = 0
    at = data.find(key)
    while at >= 0:
        low, high, flags, length = struct.unpack_from("=HHHH", data, at - 8)
        # In a leaf; branches have page numbers there.
        leaf = struct.unpack_from("=H", data, (at & ~4095) + 10)[0] & 2
        if leaf and length == len(key) and flags == 0 and high == 0:
            f.seek(at - 6)
            f.write(struct.pack("=H", 0x4000))
            found += 1
        at = data.find(key, at + 1)
assert found
END
: >"$(ctl log "$victim")"
ctl start "$victim" || fail "start"
must_within "$LIMIT" is_right
for word in "has died by a signal" "log or metadata are lost"; do
	must_within "$LIMIT" grep -q "$word" "$(ctl log "$victim")"
done
ctl wait "$victim" || fail "node $victim: not current after a signal"
must_trees_equal .

# The rest needs extended attributes.
if [ "$(uname -s)" != Linux ]; then
	[ ! -e "$CLUSTER/wrong" ] || fail "a read has returned corrupt data"
	exit 0
fi

# Only a checkpoint reads of which entry the last one was.  The node is killed before it
# has the tree of others.
python3 -B - "$CLUSTER/n$victim/db/meta/data.mdb" "$(mnt "$other")/d" <<'END' &
import os
import sys

key = b"!last_applied"
with open(sys.argv[1], "r+b") as f:
    data = f.read()
    at = data.find(key)
    assert at >= 0
    while at >= 0:
        # The checksum of the key.
        at += len(key)
        f.seek(at)
        f.write(bytes([data[at] ^ 1]))
        at = data.find(key, at)
# More than is kept in memory.
for n in range(1, 201):
    os.setxattr(f"{sys.argv[2]}/{n % 50 + 1}", f"user.{n}", os.urandom(60000))
END
writing=$!
must_within "$LIMIT" grep -qs begun "$CLUSTER/n$victim/db/resync"
ctl kill "$victim" || fail "kill"
wait "$writing" || fail "not found, or not written"
grep -q "^checkpoint: metadata: " "$(ctl log "$victim")" || fail "no checkpoint has seen it"
grep -q begun "$CLUSTER/n$victim/db/resync" || fail "killed too late"
ctl start "$victim" && ctl wait "$victim" ||
    fail "node $victim: not current after a checkpoint"
must_trees_equal .
dfsctl "$victim" verify || fail "see above"
[ ! -e "$CLUSTER/wrong" ] || fail "somebody has read it wrong"
