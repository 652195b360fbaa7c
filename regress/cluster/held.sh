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

# held.sh: what works otherwise works in a directory in which a node answers ahead: ACLs,
# files without a name, O_EXCL, a strict mount, dfsctl lock, and nodes that catch up or join.

. "$(dirname "$0")/../lib.sh"
[ "$(uname -s)" = Linux ] || skip "needs ACLs"
cluster_up 4 -f 3 -o "ahead yes"
NODE_LIST="1 2 3"
STRICT=$CLUSTER/n2/strict
export STRICT
mount_more 2 "$STRICT" "strict yes"

raftds() { for n in 1 2; do ctl pids "$n" | awk '$1 == "raftd"'; done; }
raftds=$(raftds)
python3 -B "$TOP/regress/cluster/nodes.py" $((4 * LIMIT)) <<'END' || fail "see above"
def dfsctl(n, *args):
    return subprocess.check_output([os.environ["BIN"] + "/dfsctl", "-s", f"{CLUSTER}/n{n}/dfsd.sock", *args])

def make(path, data):
    with open(path, "xb") as f:
        f.write(data)

def acls(top):
    subprocess.check_call(["setfacl", "-d", "-m", "u:65534:rwx,o::-", f"{A}/{top}"])
    d = hold(top)
    make(f"{A}/{d}/f", b"inherits")
    for path in at(d, "f")[:3]:
        nobody(lambda: same(get(path), b"inherits"))
    d = hold(top)
    make(f"{A}/{d}/f", b"inherits")
    os.removexattr(f"{A}/{d}/f", "system.posix_acl_access")
    get(f"{B}/{d}/f")
    for path in at(d, "f")[:2]:
        nobody(lambda: fails(errno.EACCES, get, path))

def orphans(top):
    d = hold(top)
    make(f"{A}/{d}/f", b"x" * 5000)
    here = os.open(f"{A}/{d}/f", os.O_RDWR)
    os.unlink(f"{A}/{d}/f")
    os.pwrite(here, b"y", 5000)
    os.fsync(here)
    fails(errno.ENOENT, get, f"{B}/{d}/f")
    same(os.pread(here, 6000, 0), b"x" * 5000 + b"y")
    os.close(here)

def exclusive(top):
    def race(i):
        won = 0
        for n in range(100):
            try:
                make(f"{MOUNTS[i]}/{d}/{n}", b"%d" % i)
                won += 1
            except FileExistsError:
                pass
        make(f"{CLUSTER}/{top}.{i}", b"%d" % won)
        return True
    d = hold(top)
    processes(3, race)
    winners = [get(f"{C}/{d}/{n}") for n in range(100)]
    for i in range(3):
        same(winners.count(b"%d" % i), int(get(f"{CLUSTER}/{top}.{i}")), i)

def strict(top):
    for _ in range(3):
        d = hold(top)
        there = f"{os.environ['STRICT']}/{d}"
        make(f"{A}/{d}/f", b"z" * 2000)
        same(sorted(os.listdir(there)), sorted(os.listdir(f"{A}/{d}")))
        os.chmod(f"{A}/{d}/f", 0o600)
        same(os.stat(f"{there}/f").st_mode & 0o777, 0o600)

def locked(top):
    make(f"{A}/{top}/lock", b"")
    fill = f"mkdir {A}/{top}/d; for n in $(seq 50); do : >{A}/{top}/d/$n; done"
    dfsctl(1, "lock", f"{A}/{top}/lock", "sh", "-c", fill)
    same(len(dfsctl(2, "lock", f"{B}/{top}/lock", "ls", f"{B}/{top}/d").split()), 50)

for case in (acls, orphans, exclusive, strict, locked):
    os.mkdir(f"{A}/{case.__name__}")
    case(case.__name__)
END

ctl kill 3 || fail "kill"
before=$(answered 1)
maker 1 made unsynced
maker_goes_on made
ctl start 3 4 && ctl wait 3 || fail "not current"
dfsctl 4 join "$(dfsctl 2 token)" || fail "join"
maker_goes_on made
kill "$MAKER"
wait "$MAKER"
[ $(($(answered 1) - before)) -gt 1000 ] || fail "nothing is answered ahead"
[ "$(raftds)" = "$raftds" ] || fail "raftd has started anew"
maker_kept 4 made closed || fail "see above"
dfsctl 4 verify || fail "see above"
