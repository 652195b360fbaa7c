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

# privsep.sh: each process has the user and the sandbox that the table in dfsd(8)
# gives it, and the tools run in a hardened systemd unit.  The lookup process is
# restarted, and health reports its absence.

. "$(dirname "$0")/../lib.sh"
[ "$(uname -s)" = Linux ] || skip "needs /proc"
for tool in setpriv strace; do
	command -v "$tool" >/dev/null || skip "needs $tool"
done
cluster_up 2

cat >>"$(ctl conf 1)" <<EOF
discover file "$CLUSTER/nodes"
discover command "true"
hook "idle" {
	on quorum
	run "true"
	user daemon
}
EOF
private_programs
mount_more 1 "$CLUSTER/snapshots" "snapshots yes"

export TOP
python3 -B "$TOP/regress/cluster/nodes.py" 300 \
    <"$TOP/regress/cluster/programs/privsep.py" || fail "see above"
exit 0
