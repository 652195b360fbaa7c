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

# hooksnodes.sh: the examples of HOOKS in dfsd.conf(5), and a hook with a lock, through a
# join, an outage, a partition and a resync.  The examples find stand-ins for their programs in
# PATH, and their files in the directory of their node.

# The commands in single quotes are for the hooks' shell, and fail does not return.
# shellcheck disable=SC2015,SC2016
# shellcheck source=regress/lib.sh
. "$(dirname "$0")/../lib.sh"
cluster_up 4 -f 0 -g 'lock lease 5'

# example PATTERN: the example of the section whose first line matches.
example() {
	awk -v first="$1" '
		/^\.Sh/ { inside = $2 == "HOOKS" }
		/^\.Ed/ { found = 0 }
		inside && last ~ /^\.Bd/ && $0 ~ first { found = 1 }
		found { print }
		{ last = $0 }' "$TOP/man/dfsd.conf.5"
}
# stand_in NAME COMMAND
stand_in() {
	printf '#!/bin/sh\ncd %s || exit\n%s\n' "$dir" "$2" >"$dir/bin/$1" && chmod +x "$dir/bin/$1"
}
start() { ctl start "$@" || fail "start"; }

start 1 2 3 4
for n in $NODE_LIST; do
	dir=$CLUSTER/n$n
	mkdir "$dir/bin" && echo 0 >"$dir/demotion" || exit 1
	stand_in rcctl '[ "$*" = "reload httpd" ] && { cat mnt/ssl/crt >served; true; }'
	stand_in ifconfig 'case "$1 $2 $3" in
	"-g carp carpdemote") echo $(($(cat demotion) + $4)) >demotion ;;
	"-g carp -carpdemote") echo $(($(cat demotion) - $4)) >demotion ;;
	*) exit 1 ;;
	esac'
	stand_in mail 'cat >>mails'
	stand_in dfsctl "exec $BIN/dfsctl -s dfsd.sock \"\$@\""
	stand_in job 'trap "echo >terminated; exit 1" TERM
	echo "$DFSD_LOCK_FENCE" >fence; cat mnt/job >job; cat job >>jobs
	while [ -e hold ]; do sleep 0.1; done'
	example '^#!' | sed "s|/var/run/|$dir/|" >"$dir/dfsd.carp"
	# Node 4 becomes a witness, which has no mount.
	[ "$n" != 4 ] || { sed '/^mount/,$d' "$dir/conf" >"$dir/new" && mv "$dir/new" "$dir/conf"; }
	{
		example '^hook'
		printf '%s\n' 'hook once {' 'on change /job' 'lock /lock' 'run "job"' 'user root' \
		    'timeout 600' '}' 'hook leader {' 'on leader' 'user root' \
		    "run \"echo \$DFSD_LEADER >$dir/leads\"" '}'
	} | sed "s|/etc/|$dir/|; s|run \"|&PATH=$dir/bin:\$PATH; |" >>"$dir/conf"
	[ "$(dfsctl "$n" reload)" = ok ] || fail "reload"
done

has() { [ "$(cat "$CLUSTER/n$1/$2")" = "$3" ]; }
gets() { must_within "$LIMIT" has "$@"; }
shows() { dfsctl "$1" show hooks | grep -q "^$2 .* $3\$"; }
# The line of the mail example's report about a node that is down.
mail_says_down() { grep -q "^warning: node $2: down: " "$CLUSTER/n$1/mails"; }

# A node in no cluster has no quorum.  init and join restart raftd, and a join is a resync.
gets 1 demotion 50
dfsctl 1 init test && ctl wait 1 || fail "init"
gets 1 demotion 0
must_within "$LIMIT" shows 1 once "no lock file"
mkdir "$(mnt 1)/ssl" && echo one >"$(mnt 1)/ssl/crt" && echo 1 >"$(mnt 1)/job" &&
    : >"$(mnt 1)/lock" || fail "write"
gets 1 job 1
gets 1 leads 1
for n in 2 3; do
	dfsctl $n join "$(dfsctl 1 token)" || fail "join"
done
dfsctl 4 join -w "$(dfsctl 1 token)" || fail "join"
for n in 1 2 3; do
	gets $n served one
	gets $n demotion 0
done
gets 4 demotion 0
must_within "$LIMIT" shows 4 certs disabled
must_within "$LIMIT" shows 4 once disabled
dfsctl 4 leave || fail "leave"
gets 4 demotion 50

# A new certificate reaches every node, and one that is down when it returns.
renew() { echo "$1" >"$(mnt 2)/new" && mv "$(mnt 2)/new" "$(mnt 2)/ssl/crt" || fail "renew"; }
renew two
for n in 1 2 3; do
	gets $n served two
done
rm -f "$CLUSTER"/n*/mails
ctl stop 3 || fail "stop"
has 3 demotion 50 || fail "stopped, and not demoted"
renew three
gets 1 served three
must_within "$LIMIT" mail_says_down 1 3
start 3
gets 3 served three
gets 3 demotion 0

# The holder of the lock is cut off while its command runs.
must_within "$LIMIT" shows 2 once standby
: >"$CLUSTER/n1/hold"
echo 2 >"$(mnt 2)/job" || fail "write"
gets 1 job 2
others_jobs() { cat "$CLUSTER/n2/jobs" "$CLUSTER/n3/jobs" 2>/dev/null; }
[ -z "$(others_jobs)" ] || fail "ran without the lock"
ctl cut 1 || skip "cannot cut a node off"
has_moved() { [ "$(others_jobs)" = 2 ]; }
must_within "$LIMIT" has_moved
is_there "$CLUSTER/n1/terminated" || fail "two commands under one lock"
[ "$(cat "$CLUSTER"/n[23]/fence)" -gt "$(cat "$CLUSTER/n1/fence")" ] || fail "fence"
gets 1 demotion 50
gets 1 leads 0
gets "$(leader)" leads 1

# It starts again without a quorum, and stays demoted by the same amount.
ctl stop 1 || fail "stop"
start 1
has_run() { dfsctl 1 show hooks | grep -qE '^carp +quorum +1 +0 '; }
must_within "$LIMIT" has_run
has 1 demotion 50 || fail "demoted twice"
ctl heal || fail "heal"
gets 1 demotion 0
must_within "$LIMIT" shows 1 once standby
has_moved || fail "ran again: $(others_jobs)"
has 2 demotion 0 || fail "demoted with a quorum"

# A node that has lost its log learns of a change only from a resync.
ctl kill 3 || fail "kill"
find "$CLUSTER/n3/db/wal" -type f -exec rm {} + || exit 1
must_within "$LIMIT" dfsctl 2 status
renew four
: >"$(ctl log 3)"
start 3
gets 3 served four
grep -q "resync: complete" "$(ctl log 3)" || fail "no resync"
