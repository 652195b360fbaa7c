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
# reads as far as it is told that the file goes.

. "$(dirname "$0")/../lib.sh"
cluster_up 3 -o "ahead yes"
X=$CLUSTER/n1/x
export X
mount_more 1 "$X" "ahead yes"

python3 -B "$TOP/regress/cluster/nodes.py" $((3 * LIMIT)) <<'END' || fail "see above"
# To the middle of a block, and to its end.
for step in (1000, 4096):
    want = b"a" * 8192
    put(f"{A}/{step}", want)
    writer = os.open(f"{A}/{step}", os.O_WRONLY)
    reader = os.open(f"{os.environ['X']}/{step}", os.O_RDONLY)
    for n in range(100):
        # So many changes are worth a hold.
        for k in range(10):
            mkfile(f"{A}/{step}.{n}.{k}")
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
