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

# hooks.sh: hooks on one node: which changes run them, as whom, what becomes of commands
# that misbehave, reloads, and the death of each process.

# The commands in single quotes are for the hooks' shell, and fail does not return.
# shellcheck disable=SC2015,SC2016
# shellcheck source=regress/lib.sh
. "$(dirname "$0")/../lib.sh"
cluster_up 1
M=$(mnt 1) OUT=$CLUSTER/hooks CONF=$(ctl conf 1) LOG=$(ctl log 1)
mkdir -m 1777 "$OUT" || exit 1
cp "$CONF" "$CLUSTER/base" || exit 1

# hook NAME USER COMMAND OPTION...: adds a hook whose command runs in $OUT.
hook() {
	printf 'hook %s {\n\tuser %s\n\trun '"'cd %s; %s'"'\n' "$1" "$2" "$OUT" "$3"
	shift 3
	printf '\t%s\n' "$@"
	echo "}"
} >>"$CONF"
no_hooks() { cat "$CLUSTER/base" >"$CONF"; }
reload() { [ "$(dfsctl 1 reload)" = ok ] || fail "reload"; }
# field NAME KEY: a value of "dfsctl -j show hooks".
field() {
	dfsctl 1 -j show hooks | sed -n "s/.*{\(\"name\":\"$1\"[^}]*\)}.*/\1/p" |
	    sed "s/.*\"$2\":\"*\([^,\"]*\).*/\1/"
}
is() { [ "$(field "$1" "$2")" = "$3" ]; }
reaches() { [ "$(field "$1" "$2")" -ge "$3" ]; }
becomes() { wait_until "$LIMIT" is "$@" || fail "$1: $2 is not $3: $(dfsctl 1 show hooks)"; }
has() { [ "$(cat "$OUT/$1")" = "$2" ]; }
process_of() {
	ps -axo pid=,ppid=,args= | awk -v parent="$(cat "$CLUSTER/n1/pid")" -v name="$1" \
	    '$2 == parent && $4 == "hook" && $5 == name { print $1 }'
}
is_dead() { ! ps -o stat= -p "$1" | grep -qv '^ *Z'; }

# Each kind of change runs the hook once.  The paths do not exist yet.
hook tree root "cat $M/a/b/c/f >seen 2>&1; true" "on change /a/b" "on change $M/single" "delay 0"
hook burst root "cat $M/burst/f >burst" "on change /burst" "delay 3"
hook mark root true "on change /mark" "delay 0"
mkdir -p "$M/burst" "$M/new/b/c" && echo 0 >"$M/burst/f" && echo one >"$M/new/b/c/f" || exit 1
reload
becomes tree runs 1
runs=1
changes() {
	"$@" || fail "$*"
	runs=$((runs + 1))
	becomes tree runs $runs
}
changes mv "$M/new" "$M/a"
has seen one || fail "renamed ancestor: $(cat "$OUT/seen")"
append() { echo two >>"$1"; }
changes append "$M/a/b/c/f"
changes chmod 600 "$M/a/b/c/f"
changes ln "$M/a/b/c/f" "$M/link"
changes append "$M/link"
changes mkdir "$M/a/b/c/$(printf 'x\n$(touch injected)\377')"
is_gone "$OUT/injected" || fail "a file name has reached the shell"
changes dfsctl 1 put /a/b/c/f /dev/null
changes mkdir "$M/single"
changes rmdir "$M/single"
changes mv "$M/a" "$M/old"

# Changes elsewhere and reads do not.  The hook "mark" shows that raftd has seen them.
changes mv "$M/old" "$M/a"
becomes mark runs 1
mkdir "$M/a/sibling" && echo x >"$M/other" && ls -R "$M/a" >/dev/null && mkdir "$M/mark" || exit 1
becomes mark runs 2

# A burst runs it once, after the last write.
becomes burst runs 1
for i in $(count_to 300); do
	echo "$i" >"$M/burst/f" || fail "write"
done
must_within "$LIMIT" has burst 300
becomes burst runs 2
is tree runs $runs || fail "unrelated changes: $(dfsctl 1 show hooks)"
dfsctl 1 show hooks | grep -qE '^burst +change +2 +0 [0-9:]+  ok +idle$' ||
    fail "table: $(dfsctl 1 show hooks)"

# A reload leaves an unchanged hook alone.  Each of the new ones misbehaves in its own way.
tree=$(process_of tree)
[ -n "$tree" ] || fail "no process"
no_hooks
hook tree root "cat $M/a/b/c/f >seen 2>&1; true" "on change /a/b" "on change $M/single" "delay 0"
hook mark root "touch changed" "on change /mark" "delay 0"
hook who nobody 'id >id; env >env; ls /proc/self/fd >fds; cat /proc/self/status >status; true' \
    "on leader"
hook fails root 'printf "no\\033[1m\\377"; test -e cured || exit 3' "on change /fails" "delay 0"
hook hangs root 'trap "" TERM; sleep 600 & echo $! >>hung; wait' "on change /hangs" "timeout 1"
hook floods root 'yes | head -n 5000000' "on change /floods"
hook loops root "date >>$M/loops" "on change /loops" "delay 0"
hook slow root "mkdir busy || touch beside; cat $M/slow >slow; \
while [ -e hold ]; do sleep 0.1; done; rmdir busy" "on change /slow" "delay 0"
hook frozen root true "on change /frozen" "delay 0" "timeout 1"
echo 1 >"$M/slow" && : >"$OUT/hold" || exit 1
reload
must_within "$LIMIT" is_there "$OUT/changed"
[ "$(process_of tree)" = "$tree" ] && is tree runs $runs || fail "reload: unchanged hook restarted"
is_removed() { [ -z "$(field "$1" state)$(process_of "$1")" ]; }
must_within "$LIMIT" is_removed burst

# A stopped hook process cannot enforce the timeout.  The result is checked below.
becomes frozen result ok
frozen=$(process_of frozen)
kill -STOP "$frozen" && mkdir "$M/frozen" || fail "stop the hook process"

# A change during a run causes another run, afterwards.
must_within "$LIMIT" has slow 1
echo 2 >"$M/slow" || fail "write"

becomes who runs 1
has id "$(id nobody)" || fail "id: $(cat "$OUT/id")"
got=$(grep -vE '^(_|PWD|OLDPWD|SHLVL|RANDOM)=' "$OUT/env" |
    sed -E 's/^(DFSD_INDEX|DFSD_NODE_NAME|HOME|PATH)=.+/\1/' | LC_ALL=C sort | xargs)
want="DFSD_ALARM=0 DFSD_HOOK=who DFSD_INDEX DFSD_LEADER=1 DFSD_NODE_NAME DFSD_QUORUM=1 HOME"
[ "$got" = "$want LOGNAME=nobody PATH SHELL=/bin/sh USER=nobody" ] || fail "environment: $got"
if [ -d /proc/self ]; then
	# ls has opened the last one.
	[ "$(xargs <"$OUT/fds")" = "0 1 2 3" ] || fail "descriptors: $(xargs <"$OUT/fds")"
	sandbox() { grep -E '^(NoNewPrivs|Seccomp)' "$1"; }
	[ "$(sandbox "$OUT/status")" = "$(sandbox /proc/$$/status)" ] || fail "inherited sandbox"
	grep -q '^SigIgn:.*0000$' "$OUT/status" || fail "$(grep SigIgn "$OUT/status")"
fi

must_within "$LIMIT" reaches fails failures 2
is fails result "exit 3" || fail "failure: $(dfsctl 1 show hooks)"
becomes fails state retrying
dfsctl 1 health | grep -q '^warning: node 1: hook fails: command failed: exit 3: see' ||
    fail "health: $(dfsctl 1 health)"
grep -qF 'hook fails: output: no\u{1b}[1m' "$LOG" || fail "output not escaped"
: >"$OUT/cured"

becomes hangs result timeout
must_within "$LIMIT" is_dead "$(head -n 1 "$OUT/hung")"

becomes floods result ok
[ "$(grep -c 'hook floods: output' "$LOG")" -le 50 ] || fail "output not limited"
grep -q 'hook floods: too much output: 9999900 bytes' "$LOG" || fail "flood not reported"

becomes loops state looping
grep -q 'hook loops: each run changes a watched path' "$LOG" || fail "loop not reported"

is slow state running && has slow 1 || fail "slow: $(dfsctl 1 show hooks)"
rm "$OUT/hold"
becomes slow runs 2
has slow 2 && is_gone "$OUT/beside" || fail "change during a run"
becomes fails result ok

becomes frozen state stuck
dfsctl 1 health | grep -q '^warning: node 1: hook frozen: stuck: .* keeps any lock$' ||
    fail "health: $(dfsctl 1 health)"
must_within "$LIMIT" grep -q 'hook frozen: stuck' "$LOG"
[ "$(grep -c 'hook frozen: stuck' "$LOG")" -eq 1 ] || fail "stuck: logged more than once"
kill -CONT "$frozen" || fail "continue the hook process"
becomes frozen state idle

# A run without the mount is repeated when the mount returns.
no_hooks
hook cert root "cat $M/cert >cert || echo absent >cert" "on change /cert" "delay 0"
echo old >"$M/cert" && echo new >"$CLUSTER/cert" || exit 1
reload
must_within "$LIMIT" has cert old
must_within "$LIMIT" "$BIN/mount_dfs" -s "$(ctl sock 1)" -u "$M"
dfsctl 1 put /cert "$CLUSTER/cert" || fail "put"
must_within "$LIMIT" has cert absent
"$BIN/mount_dfs" -s "$(ctl sock 1)" "$M" || fail "mount_dfs"
must_within "$LIMIT" has cert new

# No command outlives its hook process, raftd or the parent, and the quorum counts as lost.
no_hooks
hook long root 'sleep 600 & echo $! >long; wait' "on change /long" "delay 0" "timeout 600"
hook quorum root 'echo $DFSD_QUORUM >quorum' "on quorum" "delay 0"
reload
# ends COMMAND...: that ends the hook's command.
ends() {
	must_within "$LIMIT" has quorum 1
	must_within "$LIMIT" test -s "$OUT/long"
	sleeper=$(cat "$OUT/long") && rm "$OUT/long" || exit 1
	! is_dead "$sleeper" || fail "not running before $*"
	"$@" || fail "$*"
	must_within "$LIMIT" is_dead "$sleeper"
}
kill_process() { kill -KILL "$(process_of long)"; }
ends kill_process
becomes long failures 1
ends ctl kill -r 1
ctl wait 1 || fail "not current"
ends raftd_fails 1
must_within "$LIMIT" has quorum 0
must_within "$LIMIT" is_dead "$(cat "$CLUSTER/n1/pid")"
ctl start 1 || fail "start"
ends ctl kill 1
rm "$OUT/quorum"
ctl start 1 || fail "start"
ends ctl stop 1
has quorum 0 || fail "stopped with a quorum"
