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

# listing.sh: a large directory that is listed in pieces while it changes: what
# is there all the time is shown once, wherever the listing goes on; and what is
# made after it began is not in it, so that it ends.
#
#	ENTRIES=number	how many (8000)

. "$(dirname "$0")/../lib.sh"
[ "$(uname -s)" = Linux ] || skip "getdents64 is Linux's"
ENTRIES=${ENTRIES:-8000}
export ENTRIES
cluster_up 3

python3 -B "$TOP/regress/cluster/nodes.py" $((300 + ENTRIES / 100)) <<'EOP' || fail "see above"
import random
count = int(os.environ["ENTRIES"])
workers = 12
name = lambda k: f"entry.{k:07d}"
os.mkdir(f"{A}/many")
everywhere("many")
start = time.monotonic()
def maker(i):
    for k in range(i, count, workers):
        mkfile(f"{MOUNTS[k % 3]}/many/{name(k)}")
    return True
processes(workers, maker)
took = time.monotonic() - start
print(f"{count} entries made in {took:.1f} s, {count / took:.0f} a second")

def whole(fd, size, pause):
    entries = []
    while part := getdents(fd, size):
        entries += part
        if pause and len(entries) % 7 == 0:
            time.sleep(0.001)
    return entries

stop = f"{A}/stop"
steady = {name(k) for k in range(count)}
def changer(path, tag):
    """Names come, go and are replaced, all over the directory."""
    k = 0
    while not there(stop):
        put(f"{path}/{tag}.{k}", b"")
        if k >= 20:
            os.unlink(f"{path}/{tag}.{k - 20}")
        if k % 3 == 0:
            os.rename(f"{path}/{tag}.{k}", f"{path}/{tag}.{k - 1}" if k else f"{path}/{tag}.x")
            put(f"{path}/{tag}.{k}", b"")
        k += 1
    return True

def lister(path, seed):
    r = random.Random(seed)
    # Those of other nodes may be a moment behind.
    eventually(lambda: steady <= set(os.listdir(path)), path)
    for turn in range(4):
        fd = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
        # A small buffer is asked for again many times.
        entries = whole(fd, r.choice((1024, 4096, 32768)), turn < 2)
        names = [n for n, _ in entries if n in steady]
        same(len(names), len(set(names)), path, "listed twice")
        same(len(names), count, path, "not all listed")
        # From anywhere on, once more.
        for _ in range(3):
            k = r.randrange(len(entries))
            rest = {n for n, _ in entries[k + 1:] if n in steady}
            os.lseek(fd, entries[k][1], os.SEEK_SET)
            again = [n for n, _ in whole(fd, 32768, False) if n in steady]
            same(len(again), len(set(again)), path, "listed twice after a seek")
            check(set(again) == rest, path, "another listing after a seek")
        os.close(fd)
    return True

def part(i):
    if i < 2:
        return changer(at("many")[i], f"c{i}")
    try:
        return lister(at("many")[i - 2], i)
    finally:
        os.close(os.open(f"{done}/{i}", os.O_CREAT))
        if len(os.listdir(done)) == 3:
            put(stop, b"")
done = os.environ["CLUSTER"] + "/done"
os.mkdir(done)
processes(5, part)
EOP

# At its end this removes all those entries.
python3 -B "$TOP/regress/cluster/nodes.py" $((240 + ENTRIES / 100)) <<'EOP' || fail "see above"
count = 200
# So long that few of them fit into a buffer.
name = lambda k: f"{k:04d}." + 200 * "n"
FIRST = {name(k) for k in range(count)}

def shows(got, want, *what):
    """The same names, of which few are told."""
    same(sorted(set(got) ^ set(want))[:3], [], len(got), len(want), *what)

def fill(path):
    os.mkdir(path)
    for k in range(count):
        os.mknod(f"{path}/{name(k)}")

def rename(path, found):
    os.rename(f"{path}/{found}", f"{path}/{found}x")

def pack(path, found):
    put(f"{path}/{found}x", b"")
    os.unlink(f"{path}/{found}")

def link(path, found):
    os.link(f"{path}/{found}", f"{path}/{found}x")

def change(case, here, there_, do, kept, again):
    """Lists here, and there does something with each name as it is found."""
    fill(f"{there_}/{case}")
    eventually(lambda: set(os.listdir(f"{here}/{case}")) == FIRST)
    # Either all of the listing comes from what the kernel keeps, or none.
    if not kept:
        os.mknod(f"{there_}/{case}/more")
        os.unlink(f"{there_}/{case}/more")
    found = []
    with os.scandir(f"{here}/{case}") as entries:
        for entry in entries:
            if entry.name == "more":
                continue
            found.append(entry.name)
            check(len(found) <= count, case, "has no end")
            do(f"{there_}/{case}", entry.name)
            if again and len(found) % 20 == 0:
                os.listdir(f"{here}/{case}")
    same(len(found), count, case)
    shows(found, FIRST, case)
    want = {found + "x" for found in FIRST} | (FIRST if do == link else set())
    shows(os.listdir(f"{there_}/{case}"), want, case)
    for path in at(case):
        eventually(lambda: set(os.listdir(path)) == want, path)

for do in rename, pack, link:
    for where, there_ in ("here", A), ("there", B):
        change(f"{do.__name__}.{where}", A, there_, do, False, False)
change("kept", A, A, rename, True, False)
change("again", A, A, rename, False, True)
change("kept.again", A, A, rename, True, True)
change("there.again", A, B, rename, True, True)

# Readers at different places: each has the end that was when he began, and what
# the kernel keeps in the end is whole.
path = f"{A}/readers"
fill(path)
def begin():
    return os.open(path, os.O_RDONLY | os.O_DIRECTORY)
made = set()
def make(mount=A):
    made.add(f"made.{len(made)}")
    os.mknod(f"{mount}/readers/made.{len(made) - 1}")
def rest(fd):
    names = []
    while part := getdents(fd, 4096):
        names += [n for n, _ in part if n not in (".", "..")]
    same(len(names), len(set(names)), "listed twice")
    return set(names)
for turn in range(8):
    first = begin()
    had = {n for n, _ in getdents(first, 4096)}
    before = FIRST | made
    make()
    second = begin()
    getdents(second, 4096)
    if turn % 2:
        third = begin()
        shows(rest(third), FIRST | made, turn)
        os.close(third)
    shows(rest(first) | had - {".", ".."}, before, turn)
    shows(os.listdir(path), FIRST | made, turn)
    os.close(second)
    shows(os.listdir(path), FIRST | made, turn)
    # Once more from the beginning, with what is there now.
    make()
    os.lseek(first, 0, os.SEEK_SET)
    shows(rest(first), FIRST | made, turn)
    make(B)
    eventually(lambda: set(os.listdir(path)) == FIRST | made, turn)
    eventually(lambda: os.lseek(first, 0, os.SEEK_SET) == 0 and rest(first) == FIRST | made, turn)
    os.close(first)
    shows(os.listdir(path), FIRST | made, turn)
subprocess.run(["rm", "-r", *(f"{A}/{d}" for d in os.listdir(A))], check=True)
same(os.listdir(A), [])
EOP

for n in $NODE_LIST; do
	raftd=$(ctl pids "$n" | awk '$1 == "raftd" { print $2 }')
	echo "node $n: raftd: $(awk '/VmRSS/ { print $2 }' /proc/"$raftd"/status) KiB"
done
