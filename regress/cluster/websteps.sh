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

# websteps.sh: the examples of dfs-guide(7) that move a web root in and deploy a new one work as
# printed, and a page of that web root costs few requests.  Only their local paths are replaced.

# shellcheck source=regress/lib.sh
. "$(dirname "$0")/../lib.sh"

webpage() {
	PYTHONPATH=$TOP/regress/cluster:$TOP/regress/bench \
	    python3 -B "$TOP/regress/cluster/programs/webpage.py" "$@"
}

umask 022
cluster_up 1
cd "$CLUSTER" || exit 1
mkdir bin n1/htdocs new || exit 1
echo one >n1/htdocs/index.html
echo two >new/index.html
{ webpage create n1/htdocs && webpage create new; } || fail "create the pages"
tar -cf v2.tar -C new . || fail "tar"

printf '#!/bin/sh\nexec "%s" -s "%s" "$@"\n' "$BIN/dfsctl" "$(ctl sock 1)" >bin/dfsctl
chmod +x bin/dfsctl || exit 1

# example N: prints the commands of the Nth example of these tasks.
example() {
	awk -v wanted="$1" '
		/^\.Ss Moving a web root in/ { found = 1 }
		/^\.Ed/ { inside = 0 }
		inside { print }
		found && /^\.Bd/ { inside = ++n == wanted }' "$TOP/man/dfs-guide.7" |
	    sed -e 's/^# //; s/\\e/\\/g' -e "s|/var/www|$CLUSTER/n1|g" \
		-e "s| /dfs/| $(mnt 1)/|g; s|/etc/dfsd.conf|$(ctl conf 1)|"
}
run_commands() { PATH=$CLUSTER/bin:$PATH sh -ec "$1"; }
serves() { [ "$(cat n1/shared/current/index.html)" = "$1" ]; }

run_commands "$(example 1)" || fail "import"
run_commands "$(example 2)" || fail "mount"
must_within "$LIMIT" serves one
webpage count "$CLUSTER/n1/shared/current" || fail "the first version is slow"

run_commands "$(example 3)" || fail "deploy"
serves two || fail "the new version is not served"
webpage count "$CLUSTER/n1/shared/current" || fail "the new version is slow"

run_commands "$(example 3 | tail -n 2 | sed 's/ v2 / v1 /')" || fail "go back"
serves one || fail "the old version is not served"

echo damaged >v3.tar
run_commands "$(example 3 | sed 's|/v2 <v2|/v3 <v3|; s/ v2 / v3 /')" && fail "damage is deployed"
serves one || fail "a failed import has changed the link"
