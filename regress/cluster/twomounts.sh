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

# twomounts.sh: what one mount of a node has been answered ahead, another mount of that node
# reads as far as it is told that the file goes.  Where that cannot be agreed it gets an
# error, and no earlier end.

. "$(dirname "$0")/../lib.sh"
cluster_up 3 -o "ahead yes"
X=$CLUSTER/n1/x
export X
mount_more 1 "$X" "ahead yes"

python3 -B "$TOP/regress/cluster/nodes.py" $((3 * LIMIT)) <<'END' || fail "see above"
# To the middle of a block, and to its end.
for step in (1000, 4096):
    for _ in range(10):
        name = hold(".") + "/file"
        want = b"a" * 8192
        writer = os.open(f"{A}/{name}", os.O_WRONLY | os.O_CREAT)
        write(writer, want)
        reader = os.open(f"{os.environ['X']}/{name}", os.O_RDONLY)
        for n in range(10):
            more = bytes([n + 1]) * step
            same(os.pwrite(writer, more, len(want)), step)
            want += more
            eventually(lambda: os.fstat(reader).st_size == len(want), step, n)
            got = os.pread(reader, len(want) + 1, 0)
            same(len(got), len(want), step, n)
            check(got == want, step, n)
            same(os.fstat(reader).st_size, len(want), step, n)
        os.close(writer)
        os.close(reader)
END
[ "$(answered 1)" -gt 200 ] || fail "nothing is answered ahead"

X=$CLUSTER/n1/impatient
mount_more 1 "$X" "timeout 3"
OTHERS=$(for n in 2 3; do ctl pids $n; done | awk '$1 == "raftd" { print $2 }')
export OTHERS
lockers $((3 * LIMIT)) <<'END' || fail "see above"
def losses():
    return get(f"{CLUSTER}/n1/log").splitlines().count(b"no quorum")

def grows(fd, size, before):
    """Not if the append came too late to be answered ahead."""
    try:
        while losses() == before:
            if os.fstat(fd).st_size == size:
                return True
            time.sleep(0.005)
    except OSError as e:
        same(e.errno, errno.EIO)
    return False

def unagreed(name):
    eventually(lambda: not os.close(os.open(os.environ["X"], os.O_RDONLY)))
    before = losses()
    name = f"{hold('.')}/{name}"
    put(f"{A}/{name}", b"a" * 8192)
    writer, readers = os.open(f"{A}/{name}", os.O_WRONLY), []
    eventually(lambda: not readers.append(os.open(f"{os.environ['X']}/{name}", os.O_RDONLY)))
    reader, = readers
    # At once: ctl would take longer than the node goes on without them.
    for pid in os.environ["OTHERS"].split():
        os.kill(int(pid), signal.SIGSTOP)
    os.pwrite(writer, b"b" * 1000, 8192)
    in_time = grows(reader, 9192, before)
    if in_time:
        eventually(lambda: losses() > before)
        fails(errno.EIO, os.pread, reader, 1000, 8192)
        fails(errno.EIO, os.fstat, reader)
    ctl("resume", 2, 3)
    ctl("wait", 1, 2, 3)
    eventually(lambda: put(f"{A}/again", b"") is None)
    if in_time:
        eventually(lambda: os.pread(reader, 1000, 8192) == b"b" * 1000)
    return in_time

check(any(unagreed(f"unagreed.{n}") for n in tries(range(5), "not in time")), "never in time")
END
