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

"""million.py: starts node 3 of the cluster in $CLUSTER, which has missed the import of a million
files.  Prints how long it takes to catch up, and its memory after find(1) has visited them all."""

import subprocess
import time

from catchup import ABSENT, LEADER, ctl
from cost import pids, show_log
from soak import mib

FILES = 1_000_000


def main() -> None:
    last, began = show_log(LEADER)["last"], time.monotonic()
    ctl("start", "3")
    ctl("wait", "3")
    if show_log(ABSENT)["applied"] < last:
        raise SystemExit("node 3 has not caught up")
    print(f"caught up in {time.monotonic() - began:.0f} s")
    began = time.monotonic()
    sizes = subprocess.check_output(["find", ABSENT / "mnt", "-type", "f", "-printf", "%s\n"])
    if len(sizes.split()) != FILES:
        raise SystemExit(f"find: {len(sizes.split())} files")
    print(f"find in {time.monotonic() - began:.0f} s")
    # Updates the list of processes, since a resync replaces raftd.
    ctl("pids", "3")
    for name in "raftd", "fused":
        heap, total = (sum(mib(pid, it) for pid in pids(ABSENT, name)) for it in ("Anonymous", "Pss"))
        print(f"{name}: heap {heap:.0f} MiB; with mapped files {total:.0f} MiB")


if __name__ == "__main__":
    main()
