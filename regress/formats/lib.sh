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
# lib.sh: what the scripts that make and open fixtures share, on top of ../lib.sh.
# shellcheck shell=sh

# shellcheck source=regress/lib.sh
. "$(dirname "$0")/../lib.sh"
FIXTURES=$TOP/regress/formats
# LMDB's files depend on the machine, and the listing on Linux's attributes.
case $(uname -sm) in
"Linux x86_64"|"Linux aarch64") ;;
*)	skip "needs 64-bit little-endian Linux" ;;
esac

# fixture_up NAME: a stopped cluster with the data directories of that fixture.
fixture_up() {
	cluster_up "${1#*-}" -o "noatime yes"
	fixture_reset "$1"
}

# fixture_reset NAME: stops the nodes and replaces their data directories.
fixture_reset() {
	for fixture_n in $NODE_LIST; do
		ctl kill "$fixture_n" || fail "kill"
		rm -rf "$CLUSTER/n$fixture_n/db"
	done
	python3 -m tarfile -e "$FIXTURES/$1.tar.xz" "$CLUSTER" || fail "$1: unpack"
	chown -R _dfsd:_dfsd "$CLUSTER"/n*/db || fail "chown"
}

# Starts the node with the longest log last, so that its uncommitted entries are truncated.
start_fixture() {
	read -r fixture_a fixture_b fixture_c <"$CLUSTER/order"
	for fixture_command in start wait; do
		ctl $fixture_command "$fixture_a" ${fixture_b:+"$fixture_b"} || fail "not current"
	done
	[ -n "$fixture_c" ] || return 0
	ctl start "$fixture_c" || fail "start"
	ctl wait "$fixture_c" || fail "not current"
}

# listing N: all files with their attributes and contents, and the quotas.
listing() {
	python3 -B "$FIXTURES/listing.py" "$(mnt "$1")" || return
	for listing_dir in checkpointed replayed; do
		dfsctl "$1" -j quota "$(mnt "$1")/$listing_dir/inherits" || return
	done
}

# mount_snapshots N: adds the mount that snapshot_listing reads.
mount_snapshots() { mount_more "$1" "$CLUSTER/n$1/snap" "snapshots yes"; }

# snapshot_listing N: the schedule, and the named snapshots of a fixture with their files.
snapshot_listing() {
	dfsctl "$1" show snapshots |
	    awk '/^schedule:/; /^(checkpointed|dropped|replayed) / { print $1, $2, $3 }'
	for listing_name in checkpointed replayed; do
		echo "snapshot $listing_name"
		python3 -B "$FIXTURES/listing.py" "$CLUSTER/n$1/snap/$listing_name" \
		    >"$CLUSTER/snapshot" || return
		# These inode numbers are local to the mount.
		sed 's/ ino=[0-9]*//' "$CLUSTER/snapshot"
	done
}

# settings N: the identity of the cluster, the reserve for root, and the held snapshots.
settings() {
	dfsctl "$1" export -f replayed /replayed/inherits | tar -xOf - .dfsd/begin | grep "^id " &&
	    dfsctl "$1" -j minfree &&
	    dfsctl "$1" show snapshots | awk '/ held/ { print $1, "held" }'
}

# must_list N NAME: the node shows exactly what the release did.
must_list() {
	listing "$1" >"$CLUSTER/listing" || fail "$2: node $1: listing"
	diff "$FIXTURES/$2.ok" "$CLUSTER/listing" || fail "$2: node $1: differs"
}
