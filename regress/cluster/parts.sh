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

# parts.sh: nodes that work in different directories answer ahead at the same time, and who
# reads elsewhere asks nobody; yet each finds what another was told to be done, a directory
# that moves takes its paths along, and what one makes another can copy and remove.
# Runs alone.

. "$(dirname "$0")/../lib.sh"
cluster_up 3 -o "ahead yes"

raftds() { for n in $NODE_LIST; do ctl pids "$n" | awk '$1 == "raftd"'; done; }
raftds=$(raftds)

mkdir "$(mnt 1)/still" && echo still >"$(mnt 1)/still/file" || fail "write"
maker 1 one
one=$MAKER
maker 2 two
two=$MAKER

# Both answer hundreds of changes, and nobody waits for either.
side_by_side() (
	recalls="$(counted 1 recalls) $(counted 2 recalls)"
	first=$(answered 1) second=$(answered 2)
	"$@" && [ "$(answered 1)" -gt $((first + 300)) ] &&
	    [ "$(answered 2)" -gt $((second + 300)) ] &&
	    [ "$(counted 1 recalls) $(counted 2 recalls)" = "$recalls" ]
)
both_go_on() { maker_goes_on one && maker_goes_on two; }
# Of its opens, and of its looks for what is not there, most ask not even the leader.
reads_elsewhere() {
	reader=$(others "$(leader)" | tail -n 1)
	unasked=$(counted "$reader" unasked)
	python3 -c '
import os, sys
for _ in range(1000):
    open(sys.argv[1] + "/file").close()
    assert not os.path.exists(sys.argv[1] + "/none")' "$(mnt "$reader")/still" &&
	    [ "$(counted "$reader" unasked)" -gt $((unasked + 1100)) ] && both_go_on
}
must_within "$LIMIT" side_by_side both_go_on
must_within "$LIMIT" side_by_side reads_elsewhere
kill "$one" "$two"
wait "$one" "$two"

python3 -B "$TOP/regress/cluster/nodes.py" 400 <<'END' || fail "see above"
import shutil

def make(path, data=b""):
    with open(path, "wb") as f:
        f.write(data)

def worker(i):
    here, other = (f"{MOUNTS[n % 3]}/w{i}" for n in (i, i + 1))
    os.mkdir(here)
    os.mkdir(f"{other}/links")

    def new(name, data):
        """A delegated directory with a file, as both nodes name it."""
        d = f"{here}/{name}/d"
        os.makedirs(d)
        for n in range(12):
            make(f"{d}/busy.{n}")
        make(f"{d}/new", data)
        os.rename(f"{d}/new", f"{d}/value")
        return d, f"{other}/{name}/d"

    for n in range(12):
        data = b"%d" % n * (1, 5000)[n % 2]
        d, seen = new(f"read{n}", data)
        same(get(f"{seen}/value"), data)
        d, seen = new(f"link{n}", data)
        os.link(f"{d}/value", f"{here}/{n}")
        same(get(f"{other}/{n}"), data)
        make(f"{d}/value", b"by another name")
        same(get(f"{other}/{n}"), b"by another name")
        os.unlink(f"{here}/{n}")
        fails(errno.ENOENT, get, f"{other}/{n}")
        d, seen = new(f"linked{n}", b"to be linked")
        os.link(f"{seen}/value", f"{other}/links/{n}")
        same(get(f"{other}/links/{n}"), b"to be linked")
        d, seen = new(f"written{n}", data)
        make(f"{seen}/value", b"from outside")
        same(get(f"{d}/value"), b"from outside")
        d, seen = new(f"above{n}", data)
        os.rename(f"{other}/above{n}", f"{other}/moved{n}")
        os.makedirs(seen)
        fails(errno.ENOENT, get, f"{d}/value")
        make(f"{d}/value", b"in the new one")
        same(get(f"{seen}/value"), b"in the new one")
        same(get(f"{other}/moved{n}/d/value"), data)
    return True
processes(3, worker)

# One unpacks, one copies what is listed, one removes it all.
def contents(name):
    return name.encode() * 1000

def unpack():
    for n in range(1500):
        d = f"{A}/tree/{n // 50}"
        try:
            os.makedirs(d, exist_ok=True)
            make(f"{d}/.part", contents(f"{n}"))
            os.rename(f"{d}/.part", f"{d}/{n}")
        except OSError as e:
            check(e.errno in GONE, e)

def copy():
    for d, _, names in os.walk(f"{B}/tree"):
        for name in set(names) - {".part"}:
            try:
                data = get(f"{d}/{name}")
            except OSError as e:
                check(e.errno in GONE, e)
                continue
            same(data, contents(name), name)
            make(f"{B}/copy/{name}", data)

def remove():
    shutil.rmtree(f"{C}/tree", ignore_errors=True)

def part(i):
    if i == 0:
        try:
            unpack()
        finally:
            make(f"{CLUSTER}/unpacked")
    while not there(f"{CLUSTER}/unpacked"):
        (copy, remove)[i - 1]()
    return True

os.mkdir(f"{B}/copy")
for count, GONE in (2, ()), (3, (errno.ENOENT, errno.ESTALE, errno.EEXIST)):
    processes(count, part)
    os.unlink(f"{CLUSTER}/unpacked")
check(os.listdir(f"{B}/copy"), "nothing was copied")
eventually(lambda: remove() or not any(map(there, at("tree"))), "all is removed")
END
[ "$(raftds)" = "$raftds" ] || fail "raftd has started anew"

# One hangs.  Who comes to its directory gets that, and the other one loses nothing by it.
lead=$(leader)
# shellcheck disable=SC2046
set -- $(others "$lead")
maker "$1" stays
one=$MAKER
maker "$2" hangs
ctl pause "$2"
maker_goes_on stays
touch "$(mnt "$lead")/hangs" || fail "its directory is not to be had"
maker_goes_on stays
kill "$one" "$MAKER"
ctl resume "$2"
wait "$one" "$MAKER"
must_within "$LIMIT" ctl wait "$2"
maker_kept "$lead" stays closed && maker_kept "$lead" hangs || fail "see above"

# One is cut off with a lock.  Nothing that it has answered comes when another has that.
if grep -q '^net=netns' "$CLUSTER/cluster"; then
	exec 5<"$(mnt "$1")/still/file" && flock 5 || fail "lock"
	writer beside "$(mnt "$lead")/hangs"
	maker "$1" locked
	ctl cut "$1"
	kill "$MAKER"
	flock -w "$LIMIT" "$(mnt "$lead")/still/file" true || fail "its lock is not to be had"
	names=$(find "$(mnt "$lead")/locked" -type f | wc -l)
	writers_stop
	ctl heal
	wait "$MAKER"
	exec 5<&-
	must_within "$LIMIT" put /dev/null "$(mnt "$1")/back"
	maker_kept "$lead" locked || fail "see above"
	[ "$(find "$(mnt "$1")/locked" -type f | wc -l)" -le $((names + 1)) ] ||
	    fail "more than $names files, and one that was not answered"
fi
must_within "$LIMIT" dfsctl 1 verify
