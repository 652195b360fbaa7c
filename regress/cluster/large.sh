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

# large.sh: large appends reach each disk once, and what is written over a file 2.1 times at
# most, beside the zeros of the segments by which the log grows in its first minute.  What is
# read is in memory once.
# Runs alone.

. "$(dirname "$0")/../lib.sh"
[ -c /dev/loop-control ] || skip "no loop devices"
cluster_up 3 -g "scrub 0"
loops_up || skip "no disks of their own"
MIB=160

# written N: sets WRITTEN to the bytes that its disk has got, less the size of its log.  Fails
# while that grows.
written() {
	db=$CLUSTER/n$1/db
	log=$(du -sb "$db/wal") && [ ! -e "$db/wal/new" ] && sync -f "$db" &&
	    sectors=$(awk '{ print $7 }' "/sys/block/$(cat "$CLUSTER/loop.$1")/stat") &&
	    [ "$(du -sb "$db/wal")" = "$log" ] && WRITTEN=$((sectors * 512 - ${log%%[!0-9]*}))
}

# costs PERCENT COMMAND: no disk gets more than that of what it writes.  Checkpoints count: a
# stop makes the last.
costs() {
	most=$1 command=$2
	set --
	for n in $NODE_LIST; do
		must_within "$LIMIT" written "$n"
		set -- "$@" "$WRITTEN"
	done
	$command 2>/dev/null || fail "$command"
	for n in $NODE_LIST; do
		tail -c $((MIB << 20)) "$(mnt "$n")/large" | cmp - "$CLUSTER/data" ||
		    fail "$command: node $n"
		# A stop would discard a segment that is being filled with zeros.
		must_within "$LIMIT" written "$n"
	done
	ctl stop 1 2 3 && ctl start 1 2 3 && ctl wait 1 2 3 || fail "not current"
	for n in $NODE_LIST; do
		must_within "$LIMIT" is_swept "$n"
		must_within "$LIMIT" written "$n"
		percent=$(((WRITTEN - $1) * 100 / (MIB << 20)))
		shift
		echo "$command: node $n has written $percent %"
		[ "$percent" -le "$most" ] || fail "$command: node $n: too much"
	done
}
large=$(mnt 1)/large
create() { dd if="$CLUSTER/data" of="$large" bs=1M conv=fsync; }
overwrite() { dd if="$CLUSTER/data" of="$large" bs=1M conv=notrunc,fsync; }
append() { { echo odd && dd if="$CLUSTER/data" bs=1M conv=fsync; } >>"$large"; }

random_file "$CLUSTER/data" $((MIB << 10))
for n in $NODE_LIST; do
	must_within "$LIMIT" grep -q '^format 17$' "$CLUSTER/n$n/db/identity"
done
costs 115 create
costs 210 overwrite
costs 115 append

# Who reads it from the disk has it in memory once, where the kernel can do that.
command -v fincore >/dev/null || skip "reads: no fincore"
ino=$(stat -c %i "$large") || fail "stat"
BACKING=$(printf '%s/n1/db/data/%02x/%x' "$CLUSTER" $((ino % 256)) "$ino")
export BACKING
python3 -B "$TOP/regress/cluster/nodes.py" "$LIMIT" <<'END' || fail "see above"
RWF_DONTCACHE = 0x80
backing = os.open(os.environ["BACKING"], os.O_RDONLY)
size = os.fstat(backing).st_size
try:
    os.preadv(backing, [bytearray(1)], 0, RWF_DONTCACHE)
    can = True
except OSError:
    can = False

def from_disk():
    loop = get(f"{CLUSTER}/loop.1").decode().strip()
    return int(get(f"/sys/block/{loop}/stat").split()[2]) * 512

def cached():
    return int(subprocess.check_output(["fincore", "-bnoRES", os.environ["BACKING"]]))

os.fsync(backing)
os.posix_fadvise(backing, 0, 0, os.POSIX_FADV_DONTNEED)
before = from_disk()
check(get(f"{A}/large").endswith(get(f"{CLUSTER}/data")))
read, kept = (from_disk() - before) * 100 // size, cached() * 100 // size
print(f"read: {read} % from the disk, {kept} % stay beside the pages of the mount")
check(95 <= read <= 125 and (kept <= 25 or not can))
END
