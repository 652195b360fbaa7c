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

"""catchup.py: stops node 3 of the cluster in $CLUSTER, fills the log through node 1, and prints
the peak of anonymous memory in raftd while node 3 catches up.

    ENTRIES   the entries that node 3 misses (1000000)
"""

import os
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from cost import NODES, pids, show_log
from soak import mib

ENTRIES = int(os.environ.get("ENTRIES", "1000000"))
WRITERS = 100
SAMPLE_SECONDS = 0.05
LEADER, _, ABSENT = NODES


def ctl(*words: str) -> None:
    program = Path(__file__).parent / "../cluster/ctl"
    subprocess.run(["sh", program, "-d", os.environ["CLUSTER"], *words], check=True)


def fill(writer: int) -> None:
    """Changes an extended attribute, because writes would share log entries."""
    with (LEADER / f"mnt/{writer}").open("w") as file:
        for i in range(ENTRIES // WRITERS):
            os.setxattr(file.fileno(), "user.count", b"%d" % i)


def main() -> None:
    first = show_log(ABSENT)["last"]
    ctl("stop", "3")
    with ThreadPoolExecutor(WRITERS) as pool:
        list(pool.map(fill, range(WRITERS)))
    last, began = show_log(LEADER)["last"], time.monotonic()
    ctl("start", "3")
    # A resync would replace the process, and so end this program with an error.
    peaks = {pid: 0.0 for node in (ABSENT, LEADER) for pid in pids(node, "raftd")}
    while show_log(ABSENT)["applied"] < last:
        peaks = {pid: max(peak, mib(pid, "Anonymous")) for pid, peak in peaks.items()}
        time.sleep(SAMPLE_SECONDS)
    absent, leader = peaks.values()
    print(f"{last - first} entries in {time.monotonic() - began:.0f} s")
    print(f"raftd heap: {absent:.1f} MiB; on the leader: {leader:.1f} MiB")


if __name__ == "__main__":
    main()
