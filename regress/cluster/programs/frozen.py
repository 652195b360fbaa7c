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

"""frozen.py: the disk of a node with "ahead yes" stalls while it fills a tree.  The node keeps
its delegation, and still returns it on request with all that it has acknowledged."""

# setup: [ "$(uname -s)" = Linux ] || skip "needs fsfreeze"
# cluster_up 3 -o "ahead yes"
# setup: loops_up || skip "no loop devices"
# time limit: 3 * LIMIT

import subprocess

from lockers import pids_of
from nodes import CLUSTER, A, B, C, Filler, check, get, put, same
from restarts import make_leader

db = f"{CLUSTER}/n1/db"
pids = pids_of(1)
for n in range(3):
    make_leader(2)
    filler = Filler(f"{A}/{n}")
    subprocess.check_call(["fsfreeze", "-f", db])
    try:
        same(filler.missing(f"{B}/{n}"), [])
        put(f"{B}/{n}/other", b"")
    finally:
        subprocess.check_call(["fsfreeze", "-u", db])
    filler.goes_on()
    filler.stop()
    put(f"{A}/{n}/synced", b"")
    same((filler.error, filler.missing(f"{C}/{n}")), (None, []))
same(pids_of(1), pids)
check(not any(b"revoking its delegation" in get(f"{CLUSTER}/n{n}/log") for n in (1, 2, 3)))
