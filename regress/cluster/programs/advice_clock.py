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

# cluster_up 3
"""Follows the advice about clocks, on nodes whose wall clocks come from clock.c."""

import os
import struct
import subprocess
import sys
import time

from advice import fill, healthy, remedy
from lockers import TOP
from nodes import CLUSTER, A, check, put, skip
from restarts import ctl

if sys.platform != "linux":
    skip("needs LD_PRELOAD")

LIBRARY = f"{CLUSTER}/clock.so"
HOUR = 3600


def set_clock(node, offset):
    put(f"{CLUSTER}/offset.{node}", struct.pack("l", offset))


def start_with_own_clock(node):
    set_clock(node, 0)
    ctl("stop", node)
    env = {**os.environ, "LD_PRELOAD": LIBRARY, "CLOCK_OFFSET": f"{CLUSTER}/offset.{node}"}
    words = ["sh", f"{TOP}/regress/cluster/ctl", "-d", CLUSTER, "start", str(node)]
    subprocess.run(words, env=env, check=True)
    ctl("wait", node)


def has_right_time():
    healthy(1, 2, 3)
    check(abs(os.stat(f"{A}/{fill(1)}").st_mtime - time.time()) < HOUR / 2)


source = f"{TOP}/regress/cluster/lib/clock.c"
subprocess.run(["cc", "-Wall", "-Wextra", "-shared", "-fPIC", "-o", LIBRARY, source], check=True)
fill(1)
start_with_own_clock(2)
start_with_own_clock(3)

set_clock(3, HOUR)
remedy(1, "clock", "the majority has another time: set the clock, and run an NTP daemon", of=3)
fill(3)
set_clock(3, 0)
has_right_time()

set_clock(2, -HOUR)
set_clock(3, HOUR)
remedy(1, "clock", "set the clock that is wrong, and run an NTP daemon on every node", of=1)
fill(2)
set_clock(2, 0)
set_clock(3, 0)
has_right_time()
