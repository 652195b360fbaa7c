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

"""overwrite_files.py fill|overwrite|check DIRECTORY FILESYSTEM

Overwriting 15/16 of each megabyte keeps every old extent of btrfs in use.  It exits 3
after ENOSPC.  On a nearly full btrfs a fast writer can outrun the nodes' reports of their
free space, so there only an ENOSPC that lasts counts."""

import errno
import itertools
import os
import sys
import time

what, directory, kind = sys.argv[1:]
MIB, SIZE = 1 << 20, 8


def write(path, flags, data):
    with open(os.open(path, os.O_WRONLY | flags), "wb", buffering=0) as file:
        for at in range(0, SIZE * MIB, MIB):
            done = 0
            while done < len(data):
                done += os.pwrite(file.fileno(), data[done:], at + done)
        os.fsync(file)


def overwrite(path):
    end = time.monotonic() + (4 if kind == "btrfs" else 0)
    while True:
        try:
            return write(path, 0, b"n" * (MIB - MIB // 16))
        except OSError as error:
            if error.errno != errno.ENOSPC:
                raise
            if time.monotonic() >= end:
                sys.exit(3)
            time.sleep(1)


def free():
    stat = os.statvfs(directory)
    return stat.f_bavail * stat.f_frsize


if what == "fill":
    os.mkdir(directory)
    for n in itertools.takewhile(lambda _: free() >= 2 * SIZE * MIB, itertools.count()):
        try:
            write(f"{directory}/{n}", os.O_CREAT, b"o" * MIB)
        except OSError as error:
            if error.errno != errno.ENOSPC:
                raise
            os.unlink(f"{directory}/{n}")
            break
    print(f"full with {n} files of {SIZE} MiB")
    assert n >= 12
for name in os.listdir(directory):
    if what == "overwrite":
        overwrite(f"{directory}/{name}")
    elif what == "check":
        with open(f"{directory}/{name}", "rb") as file:
            for _ in range(SIZE):
                data = file.read(MIB)
                assert data.lstrip(b"on") == b"" and len(data) == MIB, name
                assert data.endswith(b"o" * (MIB // 16)), name
