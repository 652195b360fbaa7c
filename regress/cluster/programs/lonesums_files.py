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

"""lonesums_files.py DIRECTORY make|change: creates or changes files of several sizes."""

import os
import random
import sys

top, what = sys.argv[1:]
random.seed(what)
for n, size in enumerate([1537, 4096, 5000, 65536, 70001, 1048577] * 5):
    fd = os.open(f"{top}/{n}", os.O_RDWR | os.O_CREAT)
    if what == "make":
        os.write(fd, random.randbytes(size))
    elif n // 6 == 0:
        os.pwrite(fd, b"overwritten", 100)
    elif n // 6 == 1:
        os.pwrite(fd, b"appended", size)
    elif n // 6 == 2:
        os.ftruncate(fd, size - 1000)
    elif n // 6 == 3:
        os.pwrite(fd, b"behind a hole", size + 9000)
    else:
        os.pwrite(fd, b"cut off", size - 10)
        os.ftruncate(fd, 10)
        os.ftruncate(fd, size + 1)
    os.fsync(fd)
    os.close(fd)
