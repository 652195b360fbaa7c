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

# ahead.sh: changes that are answered before they are agreed.  Others find what was told
# to be done; what is lost with a node is the end of what it had not synced; and others
# go on without one that has a delegation and is dead, hangs, or is cut off.

. "$(dirname "$0")/../lib.sh"
cluster_up 3 -o "ahead yes"

# What one node was told is done the next one finds, by open and by name.
python3 -B "$TOP/regress/cluster/nodes.py" 100 <<'END' || fail "see above"
def round(k, here, other):
    def new(n):
        """A directory that is delegated."""
        d = f"d{k}.{n}"
        os.mkdir(f"{here}/{d}")
        for busy in range(12):
            mkfile(f"{here}/{d}/busy.{busy}")
        return d
    for n in range(15):
        d = new(f"write{n}")
        with open(f"{here}/{d}/{n}", "w") as f:
            f.write(f"{k} {n}")
        same(open(f"{other}/{d}/{n}").read(), f"{k} {n}")
        d = new(f"rename{n}")
        os.rename(f"{here}/{d}/busy.11", f"{here}/{d}/new")
        fails(errno.ENOENT, os.open, f"{other}/{d}/busy.11", os.O_RDONLY)
        same(open(f"{other}/{d}/new").read(), "")
        d = new(f"unlink{n}")
        os.unlink(f"{here}/{d}/busy.11")
        fails(errno.ENOENT, os.open, f"{other}/{d}/busy.11", os.O_RDONLY)
    for n in range(20):
        d = new(f"mkdir{n}")
        os.mkdir(f"{(here, other)[n % 2]}/{d}/in turn {n}")
        fails(errno.EEXIST, os.mkdir, f"{(other, here)[n % 2]}/{d}/in turn {n}")
for k, (here, other) in enumerate([(A, B), (B, C), (C, A)]):
    round(k, here, other)
END
must_trees_equal .

# While one makes files without a pause, the others find each that it has closed, whole.
python3 -B "$TOP/regress/cluster/nodes.py" 100 <<'END' || fail "see above"
import threading
closed, found = -1, 0

def make():
    global closed
    n = -1
    while n < 2000 or found < 20:
        n += 1
        if n % 100 == 0:
            os.mkdir(f"{A}/many{n // 100}")
        with open(f"{A}/many{n // 100}/{n}", "w") as f:
            f.write(f"{n} " * 100)
        closed = n

maker = threading.Thread(target=make, daemon=True)
maker.start()
while maker.is_alive():
    for node in (B, C):
        n = closed
        if n >= 0:
            same(open(f"{node}/many{n // 100}/{n}").read(), f"{n} " * 100)
            found += 1
check(closed >= 2000, closed)
END
must_trees_equal .

# What is written to a file stays in its pages, whatever is done to its attributes
# before that is agreed.
python3 -B "$TOP/regress/cluster/nodes.py" 100 <<'END' || fail "see above"
SIZE = 1 << 20
for n in range(300):
    if n % 20 == 1 or n == 0:
        d = hold(".")
    fd = os.open(f"{A}/{d}/new{n}", os.O_RDWR | os.O_CREAT | os.O_EXCL)
    os.fchmod(fd, 0o640)
    os.pwrite(fd, b"x", SIZE - 1)
    with mmap.mmap(fd, SIZE) as pages:
        pages[:5] = b"first"
        os.utime(fd)
        os.fchown(fd, 7, 8)
        same(pages[:5] + pages[-1:], b"firstx")
    same(os.lseek(fd, 0, os.SEEK_END), SIZE)
    os.close(fd)
    for node in (A, B) if n % 20 == 0 else ():
        with open(f"{node}/{d}/new{n}", "rb") as f:
            st = os.fstat(f.fileno())
            same((st.st_size, st.st_mode & 0o777, st.st_uid, st.st_gid), (SIZE, 0o640, 7, 8))
            same(f.read(5), b"first")
END

# Programs tell by its ctime that a file has changed, whether or not that is committed.
python3 -B "$TOP/regress/cluster/nodes.py" 100 <<'END' || fail "see above"
for _ in range(10):
    d = hold(".")
    one, two = (f"{A}/{d}/{name}" for name in ("one", "two"))
    seen = []
    for n in range(30):
        if n == 20:
            get(f"{B}/{d}/busy.0")
        mkfile(one)
        seen.append(os.stat(one).st_ctime_ns)
        for call, *args in (os.link, one, two), (os.chmod, two, 0o600), (os.unlink, one), (os.rename, two, one):
            call(*args)
            seen.append(os.stat(two if there(two) else one).st_ctime_ns)
        os.unlink(one)
    later = sum(b > a for a, b in zip(seen, seen[1:]))
    same(later, len(seen) - 1, "changes with a later ctime than the one before")
END

node=$(others "$(leader)" | head -n 1)
other=$(others "$node" | head -n 1)

# Its fused is killed: nothing that was closed is lost.
ends_or_has() { ! kill -0 "$MAKER" || maker_has "$@"; }
for round in 1 2 3; do
	maker "$node" "mount$round"
	ctl kill -f "$node"
	if takes_over; then
		# It gets an error only if a change was in progress.
		must_within "$LIMIT" ends_or_has "mount$round" \
		    $(($(cat "$CLUSTER/mount$round.closed") + 300))
		kill "$MAKER" 2>/dev/null
	fi
	wait "$MAKER" && fail "fused killed: the writer has ended"
	maker_kept "$other" "mount$round" closed || fail "see above"
	# What the kernel knows of the dead mount it still tells.
	must_within "$LIMIT" touch "$(mnt "$node")/mount$round/back"
done

# It is killed.
maker "$node" killed
[ "$(answered "$node")" -gt 100 ] || fail "nothing is answered ahead"
ctl kill "$node"
wait "$MAKER" && fail "killed: the writer has ended"
must_within "$LIMIT" mkdir "$(mnt "$other")/on"
maker_kept "$other" killed || fail "see above"
ctl start "$node" && ctl wait "$node" || fail "not current"
maker_kept "$node" killed || fail "see above"
must_trees_equal killed

# All are.
maker "$node" all
ctl kill 1 2 3
wait "$MAKER" && fail "all killed: the writer has ended"
ctl start 1 2 3 && ctl wait 1 2 3 || fail "not current"
maker_kept "$node" all || fail "see above"
must_trees_equal all

# It hangs, and then it is cut off.  The others do not wait for it for long.
for how in hangs cut; do
	maker "$node" "$how"
	case $how in
	hangs)	ctl pause "$node" ;;
	cut)	ctl cut "$node" ;;
	esac
	must_within "$LIMIT" mkdir "$(mnt "$other")/while it $how"
	case $how in
	hangs)	ctl resume "$node" ;;
	cut)	ctl heal ;;
	esac
	must_within "$LIMIT" mkdir "$(mnt "$other")/behind it $how"
	kill "$MAKER" 2>/dev/null
	wait "$MAKER"
	must_within "$LIMIT" ctl wait "$node"
	maker_kept "$other" "$how" || fail "see above"
	must_trees_equal "$how"
done

# Another leads, again and again.  Nobody notices.
maker "$node" transferred
for n in $(count_to 5); do
	must_within "$LIMIT" dfsctl "$other" transfer >/dev/null
	maker_goes_on transferred
done

# It ends, and nothing is lost.
kill "$MAKER"
wait "$MAKER"
python3 -c '
import os, sys
os.mkdir(sys.argv[1])
for n in range(500):
    os.mkdir(f"{sys.argv[1]}/last {n}")' "$(mnt "$node")/stopped" || fail "mkdir"
ctl stop "$node" || fail "stop"
for n in $(seq 0 499); do
	[ -d "$(mnt "$other")/stopped/last $n" ] || fail "last $n is lost"
done
ctl start "$node" && ctl wait "$node" || fail "not current"
dfsctl "$node" verify || fail "see above"
