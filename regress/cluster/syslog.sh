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

# syslog.sh: the messages of every process reach a syslogd that starts late, is restarted
# or stalls; what is lost or suppressed is counted.  It has its own /dev and network.

. "$(dirname "$0")/../lib.sh"
[ "$(id -u)" -eq 0 ] || skip "needs root"
[ -c /dev/fuse ] || skip "needs Linux with FUSE"
if [ "$1" != inside ]; then
	unshare -m -n true || skip "no namespaces"
	T=$(mktemp -d "${TMPDIR:-/tmp}/dfsd-$NAME.XXXXXX") || exit 1
	trap 'rmdir "$T"' EXIT
	unshare -m -n --propagation private sh "$0" inside "$T"
	exit
fi
T=$2
{
	mount -t tmpfs -o mode=755 none "$T" && mkdir "$T/dev" "$T/mnt" &&
	    cp -a /dev/null /dev/urandom /dev/fuse "$T/dev" &&
	    mount --bind "$T/dev" /dev && ip link set lo up
} || fail "no /dev of its own"

cat >"$T/conf" <<EOC
cluster "test"
node 1
peer 127.0.0.1 { id 1 }
data "$T/db"
socket "$T/sock"
discover command "sleep 60"
mount "$T/mnt"
EOC

parent='' syslogd=''
end() {
	rc=$?
	for pid in $parent $syslogd; do
		kill -KILL "$pid" 2>/dev/null
	done
	[ $rc -eq 0 ] || tail -n "${LOG_LINES:-25}" "$T/log" >&2
}
trap end EXIT
trap 'exit 130' HUP INT PIPE TERM

ask() { timeout "$LIMIT" "$BIN/dfsctl" -s "$T/sock" "$@" >/dev/null; }
pid_of() { ps -o pid=,comm= --ppid "$parent" | awk -v name="$1" '$2 == name { print $1 }'; }
start() {
	"$BIN/dfsd" -f "$T/conf" || fail "start"
	parent=$(ps -A -o pid=,sid=,args= | awk -v t="$T/conf" '$1 == $2 && $NF == t { print $1 }')
	must_within "$LIMIT" ask status
	raftd=$(pid_of raftd) fused=$(pid_of fused)
}
new_syslogd() {
	[ -z "$syslogd" ] || { kill "$syslogd" && wait "$syslogd"; } 2>/dev/null
	rm -f /dev/log
	python3 "$TOP/regress/cluster/programs/syslog_daemon.py" "$1" >"$T/log" &
	syslogd=$!
	must_within "$LIMIT" test -S /dev/log
}
# arrives PRIORITY NAME PID TEXT
arrives() {
	must_within "$LIMIT" grep -E "<$1>[A-Z][a-z]{2} [ 0-9]{2} [0-9:]{8} $2\[$3\]: $4" "$T/log"
}
crit=26 err=27 info=30 debug=31
# When verbose, raftd logs each connection that ends before the handshake.
knock() {
	python3 -c '
import socket, sys
for left in range(int(sys.argv[1]), 0, -25):
    batch = [socket.create_connection(("127.0.0.1", 7400), 60) for _ in range(min(left, 25))]
    for s in batch:
        s.shutdown(socket.SHUT_WR)
    for s in batch:
        s.recv(1)
        s.close()' "$1" || fail "raftd does not answer"
}
writes() { echo x | timeout "$LIMIT" dd of="$T/mnt/file" conv=fsync status=none || fail "write"; }
# The lines that have arrived and those that are reported as lost add up to $1.
accounts_for() {
	awk -v want="$1" '/: refused: / { n++ }
	    sub(/.*: log: lost /, "") { n += $1 }
	    END { exit n < want }' "$T/log"
}

# --- syslogd starts after dfsd
start
new_syslogd SOCK_DGRAM
arrives $info dfsd "$parent" startup
arrives $info raftd "$raftd" "leader, term"
grep -q "^$raftd .*: leader, term" "$T/log" || fail "the credentials are not those of raftd"

# --- it is restarted, also with the other type of socket
ask log verbose || fail "log verbose"
for type in SOCK_STREAM SOCK_DGRAM; do
	new_syslogd $type
	knock 1
	arrives $debug raftd "$raftd" "127.0.0.1:[0-9]*: refused"
done
ask show discovery || fail "show discovery"
arrives $err dfsd "$(pid_of discover)" "discover command sleep 60: command timed out"
umount "$T/mnt" || fail "umount"
arrives $debug fused "$fused" "mount $T/mnt: unmounted"
arrives $info dfsd "$parent" "mount $T/mnt: detached"
"$BIN/mount_dfs" -s "$T/sock" "$T/mnt" || fail "mount"

# --- syslogd stalls, and then the parent
new_syslogd SOCK_DGRAM
kill -STOP "$syslogd"
knock 8000
writes
ask reload || fail "the parent waits for syslogd"
kill -CONT "$syslogd"
arrives $info dfsd "$parent" "configuration reloaded"
arrives $err dfsd "$parent" "log: lost [0-9]+ of raftd: syslogd did not keep up"
must_within "$LIMIT" accounts_for 8000

new_syslogd SOCK_DGRAM
kill -STOP "$parent"
knock 8000
writes
kill -CONT "$parent"
arrives $err raftd "$raftd" "log: lost [0-9]+: dfsd did not keep up"
must_within "$LIMIT" accounts_for 8000

# --- a message repeats, and then nothing else is logged
for _ in $(count_to 45); do
	ask reload || fail "reload"
done
arrives $info dfsd "$parent" "log: suppressed [0-9]+ like: configuration reloaded"

# --- last words: after the death of the parent, and before the parent's own
ask stop || fail "stop"
arrives $info dfsd "$parent" terminating
has_ended() { ! ps -o stat= -p "$1" | grep -q '^[^Z]'; }
must_within "$LIMIT" has_ended "$parent"
start
kill -KILL "$parent"
parent=
arrives $info raftd "$raftd" "raft engine exiting"
must_within "$LIMIT" has_ended "$raftd"

new_syslogd SOCK_DGRAM
sed -i 's/"test"/"other"/; /^mount/d' "$T/conf"
"$BIN/dfsd" -f "$T/conf" 2>"$T/out" && fail "starts in another cluster"
grep -q "fatal in raft engine" "$T/out" || fail "not on stderr: $(cat "$T/out")"
arrives $err dfsd "[0-9]+" "lost child: raftd"
sed '/lost child/q' "$T/log" | grep -q "<$crit>.* raftd\[[0-9]*\]: fatal in raft engine" ||
    fail "the cause does not precede the loss"

# --- stderr leads to systemd's journal: it gets errors only if syslog does not
fails_in_journal() {
	JOURNAL_STREAM=$(stat -c %d:%i "$1") "$BIN/dfsd" -f "$T/conf" 2>"$T/out" && fail "starts"
}
new_syslogd SOCK_DGRAM
fails_in_journal "$T/out"
arrives $crit raftd "[0-9]+" "fatal in raft engine"
arrives $err dfsd "[0-9]+" "lost child: raftd"
[ ! -s "$T/out" ] || fail "twice in the journal: $(cat "$T/out")"
fails_in_journal "$T/conf"
grep -q "fatal in raft engine" "$T/out" || fail "not on a redirected stderr"
rm /dev/log || exit 1
fails_in_journal "$T/out"
grep -q "fatal in raft engine" "$T/out" || fail "lost without syslog"
