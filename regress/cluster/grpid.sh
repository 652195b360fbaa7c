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

# grpid.sh: with "grpid yes" new files take the group of their directory, and only members of
# that group can create them set-group-ID.  Other mounts give them the group of the creator.

. "$(dirname "$0")/../lib.sh"
command -v setpriv >/dev/null || skip "no setpriv"
cluster_up 3
PLAIN=$(mnt 1)
BSD=$(mnt 2).bsd
# With "ahead", a directory may exist only in the speculative overlay.
mount_more 2 "$BSD" "grpid yes
	ahead yes"

# as GROUPS COMMAND ...: runs it as user 1000 with group 1001 and these supplementary groups.
as() {
	as_groups=$1
	shift
	setpriv --reuid=1000 --regid=1001 --groups="$as_groups" "$@"
}

# has FORMAT VALUE FILE ...
has() {
	has_format=$1 has_value=$2
	shift 2
	for file; do
		found=$(stat -c "$has_format" "$file")
		[ "$found" = "$has_value" ] || fail "$file: $found instead of $has_value"
	done
}

# create_sgid GROUPS FILE
create_sgid() {
	as "$1" python3 -c 'import os, sys
os.umask(0)
os.close(os.open(sys.argv[1], os.O_CREAT | os.O_WRONLY, 0o2755))' "$2" || fail "create $2"
}

mkdir -m 777 "$PLAIN/d" || fail "mkdir"
chgrp 2000 "$PLAIN/d" || fail "chgrp"
(cd "$BSD/d" && as 9 sh -ec 'mkdir -p dir/sub; touch file dir/sub/file; ln -s file link
    mkfifo fifo') || fail "create"
for top in "$BSD/d" "$(mnt 3)/d"; do
	has %u:%g 1000:2000 "$top/file" "$top/dir" "$top/dir/sub/file" "$top/link" "$top/fifo"
done
[ ! -g "$BSD/d/dir" ] || fail "the directory is set-group-ID"

as 2000 touch "$PLAIN/d/plain" "$(mnt 2)/d/beside" || fail "touch"
has %g 1001 "$PLAIN/d/plain" "$(mnt 2)/d/beside"

create_sgid 2000 "$BSD/d/member"
has %g:%a 2000:2755 "$BSD/d/member"
create_sgid 9 "$BSD/d/foreign"
has %g:%a 2000:755 "$BSD/d/foreign"

# A chgrp on another node counts as soon as it has returned.
for group in $(seq 3000 3019); do
	chgrp "$group" "$PLAIN/d" || fail "chgrp"
	touch "$BSD/d/$group" || fail "touch"
	has %g "$group" "$BSD/d/$group"
done
