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

"""mappings.py: a shared mapping works right after another node has changed the file, and shows
that change.  Linux before 6.6 refuses it on a descriptor that bypasses the page cache; there
a private mapping is checked."""

# setup: [ "$(uname -s)" = Linux ] || skip "needs Linux"
# cluster_up 2
# setup: mount_more 1 "$CLUSTER/n1/strict" "strict yes"
# time limit: 5 * LIMIT

import mmap
import os

from nodes import CLUSTER, KERNEL, A, B, check, get, put

STRICT = f"{CLUSTER}/n1/strict"
CACHED = [(A, flags) for flags in
          (os.O_RDONLY, os.O_RDWR, os.O_RDWR | os.O_DIRECT, os.O_RDONLY | os.O_APPEND)]
DIRECT = [(A, os.O_RDWR | os.O_APPEND), (STRICT, os.O_RDONLY), (STRICT, os.O_RDWR)]

for mount, flags in CACHED + DIRECT:
    can_share = KERNEL >= (6, 6) or (mount, flags) in CACHED
    kind = mmap.MAP_SHARED if can_share else mmap.MAP_PRIVATE
    for turn in range(20):
        data = os.urandom((turn * 7919) % 30000 + 2)
        put(f"{B}/file", data, os.O_TRUNC)
        fd = os.open(f"{mount}/file", flags)
        writes = can_share and flags & os.O_RDWR
        with mmap.mmap(fd, len(data), kind, mmap.PROT_READ | (writes and mmap.PROT_WRITE)) as mapped:
            check(mapped[:] == data, mount, flags, turn)
            if writes:
                mapped[:2] = b"ok"
                mapped.flush()
                data = b"ok" + data[2:]
        os.close(fd)
        check(get(f"{B}/file") == data, mount, flags, turn)
