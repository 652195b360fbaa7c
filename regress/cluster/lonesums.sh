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

# lonesums.sh: checksums on a single node.  A crash causes no checksum error, whatever was
# done to the files since the checkpoint.  Real damage is found by verify, named, logged
# once and shown as an alarm.  Large sectors can be verified.

# shellcheck source=regress/lib.sh
. "$(dirname "$0")/../lib.sh"
cluster_up 1 -g "scrub 1G every 1s"

restart() { if ! ctl start 1 || ! ctl wait 1; then fail "not current"; fi; }
logged() { grep -c "$1" "$(ctl log 1)"; }
# files DIRECTORY make|change
files() {
	python3 -B "$TOP/regress/cluster/programs/lonesums_files.py" "$@" || fail "$2 in $1"
}

mkdir "$CLUSTER/want" || exit 1
files "$CLUSTER/want" make
files "$CLUSTER/want" change
files "$(mnt 1)" make
ctl stop 1 || fail "stop"
restart
files "$(mnt 1)" change
ctl kill 1 || fail "kill"
restart
dfsctl 1 verify || fail "verify after a crash"
diff -r "$CLUSTER/want" "$(mnt 1)" || fail "after a crash"
[ "$(logged 'wrong checksum')" -eq 0 ] || fail "a false checksum error"
dfsctl 1 status | grep "^alarm" && fail "a false alarm"

ino=$(python3 -c 'import os, sys; print(os.stat(sys.argv[1]).st_ino)' "$(mnt 1)/4")
printf xxxx | dd of="$CLUSTER/n1/db/data/$(printf '%02x/%x' $((ino % 256)) "$ino")" \
    bs=1 seek=9000 conv=notrunc 2>/dev/null || fail "dd"
dfsctl 1 verify >"$CLUSTER/said" && fail "verify finds nothing"
grep -qx "    /4" "$CLUSTER/said" || fail "$(cat "$CLUSTER/said")"
grep -q "1 difference\$" "$CLUSTER/said" || fail "$(cat "$CLUSTER/said")"
dfsctl 1 status | grep -q "^alarm" || fail "no alarm"
has_retried() { [ "$(logged 'no peer has a copy')" -ge 3 ]; }
must_within "$LIMIT" has_retried
[ "$(logged 'wrong checksum')" -eq 1 ] || fail "not logged exactly once"

rm "$(mnt 1)/4" || fail "rm"
no_alarm() { ! dfsctl 1 status | grep "^alarm"; }
must_within "$LIMIT" no_alarm
dfsctl 1 verify || fail "see above"

# Direct reads must be aligned to the sectors of the disk.
[ "$(uname -s)" = Linux ] || exit 0
ctl stop 1 || fail "stop"
truncate -s 1G "$CLUSTER/disk.1" || exit 1
trap loops_down EXIT
loop=$(losetup -f --show -b 16384 "$CLUSTER/disk.1") || skip "no loop device with 16 KiB sectors"
echo "${loop#/dev/}" >"$CLUSTER/loop.1"
mkfs.xfs -q -b size=16384 "$loop" || skip "no mkfs.xfs"
cp -a "$CLUSTER/n1/db" "$CLUSTER/db" || exit 1
mount "$loop" "$CLUSTER/n1/db" || skip "no XFS with 16 KiB blocks"
cp -a "$CLUSTER/db" "$CLUSTER/n1" || exit 1
restart
random_file "$CLUSTER/random" 100
put "$CLUSTER/random" "$(mnt 1)/unaligned" || fail "write"
dfsctl 1 verify || fail "verify with large sectors"
! grep "Invalid argument" "$(ctl log 1)" || fail "read with large sectors"
