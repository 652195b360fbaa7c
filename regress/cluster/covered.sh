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

# covered.sh: no program, not even root's, can write into the directory that a mount
# covers while the mount is absent; and the directory is given back when the mount leaves
# dfsd.conf.

# shellcheck source=regress/lib.sh
. "$(dirname "$0")/../lib.sh"
cluster_up 1
M=$(mnt 1)
X=$CLUSTER/n1/x
cp "$(ctl conf 1)" "$CLUSTER/conf" || exit 1

# refuses DIRECTORY WHEN
refuses() {
	if (: >"$1/file" || mkdir "$1/dir" || ln -s x "$1/link") 2>/dev/null; then
		fail "$2: written into $1"
	fi
}
is_mounted() { mount | grep -q " on $1 "; }
is_detached() { dfsctl 1 show mounts | grep -q "^$1 .* detached$"; }
logged() { grep -q "mount $1: $2" "$(ctl log 1)"; }
start() { { ctl start 1 && ctl wait 1; } || fail "start"; }
add() {
	printf 'mount "%s" {\n}\n' "$1" >>"$(ctl conf 1)"
	dfsctl 1 reload >/dev/null || fail "reload"
	must_within "$LIMIT" is_serving 1 "$1"
}
remove() {
	cp "$CLUSTER/conf" "$(ctl conf 1)" || exit 1
	dfsctl 1 reload >/dev/null || fail "reload"
	must_within "$LIMIT" is_given_back "$1"
}
is_given_back() { ! is_mounted "$1" && mkdir "$1/mine" && rmdir "$1/mine"; }

# --- every way in which an empty mount point becomes visible
ctl stop 1 || fail "stop"
is_mounted "$M" && fail "still mounted after a stop"
refuses "$M" "after a stop"
start
"$BIN/mount_dfs" -s "$(ctl sock 1)" -u "$M" || fail "mount_dfs -u"
refuses "$M" "after mount_dfs -u"
"$BIN/mount_dfs" -s "$(ctl sock 1)" "$M" || fail "mount_dfs"
must_within "$LIMIT" umount "$M"
refuses "$M" "after umount"
must_within "$LIMIT" is_detached "$M"
ctl stop 1 || fail "stop"
logged "$M" "directory not empty" && fail "a warning for an empty directory"

# Each file that a busy writer has created during restarts is in the file system.
start
python3 -B - "$M" "$CLUSTER/w.stop" >"$CLUSTER/created" <<'END' &
import itertools, os, sys, time
for n in itertools.takewhile(lambda _: not os.path.exists(sys.argv[2]), itertools.count()):
    try:
        with open(f"{sys.argv[1]}/{n}", "x") as file:
            os.fsync(file)
        print(n, flush=True)
    except OSError:
        time.sleep(0.001)
END
WRITERS=$!
has_more() { [ "$(wc -l <"$CLUSTER/created")" -gt "$1" ]; }
for how in stop kill; do
	ctl "$how" 1 || fail "$how"
	start
	must_within "$LIMIT" has_more "$(wc -l <"$CLUSTER/created")"
done
writers_stop
(cd "$M" && xargs ls -d <"$CLUSTER/created" >/dev/null) || fail "a file is hidden"

# --- a mount that leaves dfsd.conf
mkdir "$X" || exit 1
add "$X"
remove "$X"

# --- a mount point that is not empty
mkdir "$X/html" && echo old >"$X/html/index" || exit 1
add "$X"
logged "$X" "directory not empty" || fail "no warning for a directory with entries"
# The rest needs the dead mount that only Linux is left with.
[ "$(uname -s)" = Linux ] || exit 0
ctl stop 1 || fail "stop"
refuses "$X" "not empty"
refuses "$X/html" "not empty"
start
must_within "$LIMIT" is_serving 1 "$X"
remove "$X"
[ "$(cat "$X/html/index")" = old ] || fail "the hidden file has changed"

# --- a file system without flags
{ mount -t ramfs none "$X" && mkdir "$X/below"; } || fail "no ramfs"
add "$X/below"
logged "$X/below" "cannot make the directory immutable" || fail "no warning without the flag"
ctl stop 1 || fail "stop"
refuses "$X/below" "without the flag"
start
must_within "$LIMIT" is_serving 1 "$X/below"
remove "$X/below"
