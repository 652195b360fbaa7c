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

# lockupgrade.sh: locks exclude each other between nodes of this and the last release, and across
# the change of the cluster version.

# shellcheck source=regress/lib.sh
. "$(dirname "$0")/../lib.sh"
OLD=${OLD:-$TOP/target/before}
[ "$(uname -s)" = Linux ] || skip "the kernel sends no lock requests"
[ -x "$OLD/dfsd" ] || skip "the last release is not built: sh regress/before"

with old cluster_up 3
for node in 1 2; do
	for command in stop start wait; do
		ctl $command $node || fail "node $node: $command"
	done
done

lockers 200 <<'EOP' || fail "locks"
for name in "f", "by-flock", "by-lock":
    put(f"{A}/{name}", b"")
    everywhere(name)

# An old node could not apply these.
fails(errno.EOPNOTSUPP, os.open, A, os.O_TMPFILE | os.O_RDWR, 0o600)
RENAME_WHITEOUT = 4
fails(errno.EINVAL, renameat2, f"{A}/f", f"{A}/g", RENAME_WHITEOUT)

# Beside an old node, the two kinds conflict on all nodes.
one, two, old = (Locker(path) for path in at("f"))
for holder, other in (one, old), (old, one), (one, two):
    for kind in "flock", "lock":
        holder.must(kind, "ex")
        other.must("flock", "sh", want="EAGAIN")
        other.must("lock", "sh", want="EAGAIN")
        holder.must(kind, "un")
end_all()

held = {kind: Locker(f"{A}/by-{kind}") for kind in ("flock", "lock")}
for kind, holder in held.items():
    holder.must(kind, "ex")
for command in "stop", "start", "wait":
    ctl(command, 3)
for n in 1, 2, 3:
    eventually(lambda: b'"version":16' in subprocess.run(dfsctl(n, "-j", "status"),
                                                         capture_output=True).stdout)
for kind, holder in held.items():
    other = Locker(f"{C}/by-{kind}")
    other.must(kind, "sh", want="EAGAIN")
    holder.must(kind, "un")
    other.must("flock", "ex")
    other.must("lock", "ex")
end_all()
EOP
