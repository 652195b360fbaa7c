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

# cluster_up 2
"""A remote write beyond the end of a file invalidates its last cached page, of whatever size."""

import mmap
import os

from nodes import A, B, eventually, put, same

START = b"start"


def sees_write(offset):
    put(f"{A}/{offset}", START)
    with open(f"{A}/{offset}", "rb", 0) as reader, open(f"{B}/{offset}", "r+b", 0) as writer:
        same(reader.read(), START)
        os.pwrite(writer.fileno(), b"x", offset)
        os.fsync(writer.fileno())
        eventually(lambda: os.fstat(reader.fileno()).st_size == offset + 1)
        eventually(lambda: os.pread(reader.fileno(), 1, offset) == b"x", offset)


for last_byte in range(4095, 2 * mmap.PAGESIZE, 4096):
    sees_write(last_byte)
