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

"""webpage.py create | count ROOT: creates the files of the page of bench/tasks.py in a web root, or
checks the number of requests that node 1 gets for that page."""

import os
import statistics
import sys
import time
from pathlib import Path

from nodes import CLUSTER, KERNEL, eventually
from tasks import NOBODY, PAGE, SIZE, load_page, requests
from workloads import store

# One LOOKUP for each of 60 missing names; OPEN, FLUSH and RELEASE for each of 30 files; and a few
# that renew the root's attributes and names.  An uncached ACL of the root would add 780.
MOST_REQUESTS = 160


def create(root):
    for name in PAGE:
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        store(root / name, SIZE)


def requests_of_page(root):
    # The pages are paced, because a hot loop would hide every cache that expires.
    time.sleep(0.25)
    before = requests(Path(CLUSTER, "n1"))
    load_page(root)
    return requests(Path(CLUSTER, "n1")) - before


def is_cheap(root):
    counts = [requests_of_page(root) for _ in range(5)]
    print("requests of a page:", *counts, flush=True)
    return statistics.median(counts) <= MOST_REQUESTS


def count(root):
    # As a web server, the reader is not in the group of the web root.
    os.setgroups([])
    os.setgid(NOBODY)
    load_page(root)
    # Older kernels cache names only briefly.  A busy machine can lose a lease.
    if KERNEL >= (6, 2):
        eventually(lambda: is_cheap(root), f"more than {MOST_REQUESTS} requests")


{"create": create, "count": count}[sys.argv[1]](Path(sys.argv[2]))
