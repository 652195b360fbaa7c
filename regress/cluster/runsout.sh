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

# runsout.sh: room that ends while a node answers thousands of changes ahead of agreement.
# Nothing that was answered is refused later: what was closed without an error is there, on
# all nodes, and no more than there may be.

. "$(dirname "$0")/../lib.sh"
cluster_up 3 -g "reserve 64M" -o "ahead yes"
export BIN

raftds() { for n in $NODE_LIST; do ctl pids "$n" | awk '$1 == "raftd"'; done; }
cat >"$CLUSTER/fill.py" <<'END'
import subprocess


def dfsctl(*args):
    sock = f"{CLUSTER}/n1/dfsd.sock"
    return subprocess.check_output([os.environ["BIN"] + "/dfsctl", "-s", sock, *args])


def bytes_of(n, size):
    return (b"%d " % n * size)[:size]


def fill(d, size, error):
    """Until it is refused; how many files were closed without an error."""
    n = 0
    while True:
        try:
            if n % 100 == 0:
                os.mkdir(f"{A}/{d}/{n // 100}")
            with open(f"{A}/{d}/{n // 100}/{n}", "xb") as f:
                f.write(bytes_of(n, size))
        except OSError as e:
            same(e.errno, error)
            return n
        n += 1


def runs_out(d, size, least, early, *quota):
    os.mkdir(f"{A}/{d}")
    if quota:
        dfsctl("quota", *quota, f"/{d}")
    before = answered()
    n = fill(d, size, errno.EDQUOT if quota else errno.ENOSPC)
    print(f"{d}: {n} files, {answered() - before} changes answered ahead")
    check(n >= least, n)
    check(answered() - before > early, "answered ahead")

    def verify(node):
        path = at(d)[node]
        eventually(lambda: sum(len(files) for _, _, files in os.walk(path)) in (n, n + 1), path)
        for k in range(n):
            same(get(f"{path}/{k // 100}/{k}"), bytes_of(k, size), f"{path}/{k}")
        return True
    processes(len(MOUNTS), verify)
END
# runs_out ARGUMENTS: those of that function.
runs_out() {
	before=$(raftds)
	{ cat "$CLUSTER/fill.py" && echo "runs_out($1)"; } |
	    python3 -B "$TOP/regress/cluster/nodes.py" 300 || fail "see above"
	[ "$(raftds)" = "$before" ] || fail "raftd has started anew"
}

# The last 8192 inodes and 192 MiB of a quota are taken by committed changes only.
runs_out '"names", 100, 8890, 800, "-i", "9000"'
runs_out '"bytes", 400000, 560, 40, "-b", "220M"'
must_trees_equal .

# The disks themselves.
disks_up 640 640 640
runs_out '"disk", 60000, 1000, 500'
must_trees_equal .
