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

"""restartalone.py: the checks of restartalone.sh, run by nodes.py."""

import os
import subprocess

import restarts
from lockers import Locker, ctl
from nodes import CLUSTER, A, eventually, same

writer = Locker(f"{A}/file", os.O_WRONLY | os.O_CREAT)
writer.must("write", "first")
writer.must("fsync")
ctl("kill", 2, 3)
writer.must("write", "waits")
writer.ask("fsync")
before = restarts.logged(1, ": taken over")
words = [f"{os.environ['BIN']}/dfsctl", "-s", f"{CLUSTER}/n1/dfsd.sock", "restart"]
with subprocess.Popen(words) as restart:
    eventually(lambda: restarts.logged(1, ": taken over") > before)
    ctl("start", 2, 3)
same((restart.returncode, restarts.logged(1, "did not hand over")), (0, 0))
same(writer.answer(), "EIO")
writer.end()
