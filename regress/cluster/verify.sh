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

# verify.sh: dfsctl verify finds nothing while others write, nor anything else that
# is not there; and finds a byte that a disk has changed in a large file, which is repaired, and an
# attribute that was changed with its checksums.  When that inode is used, the nodes
# notice by themselves that they differ; the odd one does not lead, and takes the tree
# of the others.
#
# Needs a disk.

. "$(dirname "$0")/../lib.sh"
cluster_up 3 -g "scrub 0"

dir=$(mnt 1)/d
mkdir "$dir" "$dir/sub" || fail "mkdir"
random_file "$CLUSTER/random" 5000
for name in whole rotten; do
	put "$CLUSTER/random" "$dir/$name" || fail "write"
done
for n in $(count_to 200); do
	echo "$n" >"$dir/sub/$n" || fail "write $n"
done
ln "$dir/whole" "$dir/link" && ln -s whole "$dir/symlink" || fail "link"
truncate -s 50M "$dir/sparse" 2>/dev/null
echo "the contents of the file" >"$dir/small" || fail "write"
# To read it sets no time of access any more, which would be a change.
touch -a -t 203512312359 "$dir/small" || fail "touch"
must_trees_equal .

# verify N: what it says, and its status.
verify() {
	dfsctl "$1" verify >"$CLUSTER/said"
	verify_rc=$?
	cat "$CLUSTER/said"
	return $verify_rc
}
says() { grep -q "$1" "$CLUSTER/said" || fail "not said: $1"; }

for n in $NODE_LIST; do
	writer "busy.$n" "$(mnt "$n")"
	must_within "$LIMIT" writer_has "busy.$n" 10
done
# A directory in which they make files may be another one each time that it is looked
# at: then it is looked again.
has_compared() { verify "$1" || grep -q "difference" "$CLUSTER/said"; }
for n in $NODE_LIST; do
	must_within "$LIMIT" has_compared "$n"
	says "^node 1, 2, 3: .* nothing differs"
done
writers_stop

odd=3
inode() { ls -id "$dir/$1" | awk '{ print $1 }'; }
rotten=$(inode rotten)
hex=$(printf %x "$rotten")
file=$CLUSTER/n$odd/db/data/$(printf %02x $((rotten % 256)))/$hex
no_alarm() { ! dfsctl "$1" status | grep "^alarm"; }
for n in 1 $odd; do
	printf xxxxxxxx | dd of="$file" bs=1 seek=3000000 conv=notrunc 2>/dev/null || fail "dd"
	verify "$n" && fail "node $n: finds nothing"
	says "^node $odd: inode $rotten: contents, bytes 2097152 to 3145727\$"
	says "^    /d/rotten\$"
	says "1 difference"
	must_within "$LIMIT" cmp "$CLUSTER/random" "$file"
	must_within "$LIMIT" no_alarm "$n"
done
verify 1 || fail "not repaired"

# In the record of the inode, whose value is in the database with two checksums
# before it: of the key, and of both.
ino=$(inode small)
# Likewise in the record of a backing file that only a snapshot has: 5000 bytes, 2 blocks.
head -c 5000 "$CLUSTER/random" >"$dir/emptied" || fail "write"
hidden=$(inode emptied)
dfsctl 1 snapshot take s || fail "snapshot"
: >"$(mnt $odd)/d/emptied"
ctl stop $odd || fail "stop"
python3 -B - "$CLUSTER/n$odd/db/meta/data.mdb" "$ino" "$hidden" <<'END' || fail "not found"
import struct
import sys



def crc32c(data):
    crc = 0xffffffff
    for byte in data:
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ (0x82f63b78 if crc & 1 else 0)
    return crc ^ 0xffffffff


def alter(f, key, what, other):
    f.seek(0)
    data = f.read()
    found = 0
    at = data.find(key)
    while at >= 0:
        low, high, _, length = struct.unpack_from("=HHHH", data, at - 8)
        begin = at + len(key) + 8
        value = data[begin:at + len(key) + (low | high << 16)]
        if length == len(key) and what in value:
            value = value.replace(what, other)
            f.seek(begin - 8)
            f.write(struct.pack(">II", crc32c(key), crc32c(key + value)) + value)
            found += 1
        at = data.find(key, at + 1)
    assert found


with open(sys.argv[1], "r+b") as f:
    alter(f, b"i" + struct.pack(">Q", int(sys.argv[2])), b"the contents of", b"the CONTENTS of")
    alter(f, b"Y" + struct.pack(">Q", int(sys.argv[3])), b"\x88\x27\x02", b"\x88\x27\x03")
END
ctl start $odd || fail "start"
ctl wait $odd || fail "not current"
verify 1 && fail "finds nothing"
says "^node $odd: inode $ino\$"
says "^    /d/small\$"
says "^node $odd: record Y $hidden\$"
dfsctl 1 status | grep -q "^alarm: verify: record Y $hidden: not repaired" || fail "no alarm"

alarm() { dfsctl "$1" status | grep -q "^alarm: state: diverged from $2"; }
for n in $NODE_LIST; do
	dfsctl "$n" status | grep "^alarm: state" && fail "node $n: alarm before it is used"
done
must_within "$LIMIT" dfsctl 2 transfer $odd
chmod 600 "$dir/small" || fail "chmod"
for n in $(others $odd); do
	must_within "$LIMIT" alarm "$n" "node $odd"
	grep -q "diverged from this node" "$(ctl log "$n")" || fail "node $n: not in the log"
done
must_within "$LIMIT" alarm $odd "the majority"
must_within "$LIMIT" is_not_leader $odd

# It takes the tree of the others by itself.
must_within "$LIMIT" grep -q "resync: complete" "$(ctl log $odd)"
for n in $NODE_LIST; do
	must_within "$LIMIT" no_alarm "$n"
done
ctl wait $odd || fail "not current"
verify 1 || fail "it differs still"
ctl stop $odd || fail "stop"
verify 1 && fail "compares what is down"
says "^node $odd: not compared"
