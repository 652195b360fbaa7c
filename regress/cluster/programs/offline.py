#!/usr/bin/env python3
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

"""offline.py command argument ...: the parts of offline.sh and salvagesnap.sh that need Python."""

import ast
import glob
import hashlib
import os
import random
import re
import signal
import sys
import tarfile
from pathlib import Path

MIB = 1 << 20


def digest(tar, member):
    """Of a huge sparse file, only the parts that are not holes count."""
    if not member.isreg():
        return ""
    file, total = tar.extractfile(member), hashlib.sha256()
    for offset, size in member.sparse if member.size > 100 * MIB else [(0, member.size)]:
        file.seek(offset)
        total.update(file.read(size))
    return total.hexdigest()[:16]


def files(archive):
    """Each member of the exported tree, with the digest of its data."""
    with tarfile.open(archive) as tar:
        for member in tar:
            if not member.name.startswith(".dfsd/"):
                yield member, digest(tar, member)


def members(archive):
    """Prints a line for each member of the exported tree."""
    for m, data in files(archive):
        attributes = (m.type, m.mode, m.uid, m.gid, m.size, m.mtime, m.linkname, m.pax_headers)
        print(ascii(m.name), data, ascii(attributes))


def extract(archive, name):
    with tarfile.open(archive) as tar:
        sys.stdout.buffer.write(tar.extractfile(name).read())


def has_listing(archive, listing):
    """Checks the names and data in the archive against a listing of ../formats."""
    found = {os.fsencode(m.name): (m, data) for m, data in files(archive)}
    compared = 0
    with open(listing) as lines:
        for line in lines:
            match = re.match(r"""('.*'|".*") ([^s])[-rwxsStT]{9} .* size=(\d+) """, line)
            if not match:
                continue
            member, data = found[ast.literal_eval("b" + match[1])]
            whole = re.search(rf" 0-{match[3]}:(\w+)", line)
            if whole and member.isreg():
                assert data == whole[1], line
                compared += 1
    assert compared > 10


def churn(directory, seed):
    """Appends to, overwrites and resizes three files at random, and syncs them."""
    rand = random.Random(seed)
    for name in "abc":
        fd = os.open(f"{directory}/{name}", os.O_RDWR | os.O_CREAT)
        os.pwrite(fd, rand.randbytes(MIB + 100), os.fstat(fd).st_size)
        for _ in range(12):
            size = os.fstat(fd).st_size
            if rand.random() < 0.2:
                os.ftruncate(fd, rand.randrange(size // 2, size + 100000))
            else:
                os.pwrite(fd, rand.randbytes(rand.randrange(20000)), rand.randrange(size + 9000))
        os.fsync(fd)
        os.close(fd)


def write_alone(text, path, *followers):
    """Stops the processes of the followers, and writes before the leader notices that."""
    fd = os.open(path, os.O_WRONLY)
    # This excludes the file from the followers' read leases, for which the write would wait.
    os.utime(fd)
    for pid in followers:
        os.kill(int(pid), signal.SIGSTOP)
    threads = [Path(name) for pid in followers for name in glob.glob(f"/proc/{pid}/task/*/stat")]
    while not all(") T " in thread.read_text() for thread in threads):
        os.sched_yield()
    os.write(fd, text.encode())


def has_text(text, *paths):
    assert any(text.encode() in Path(path).read_bytes() for path in paths)


def flip(text, *paths):
    """Changes the case of each occurrence of the text in these files, so that it can be undone."""
    count = 0
    for path in paths:
        with open(path, "r+b") as f:
            for match in re.finditer(re.escape(text.encode()), f.read()):
                os.pwrite(f.fileno(), text.swapcase().encode(), match.start())
                count += 1
    assert count > 0, f"{text}: not found"


def zero_pages(text, path):
    """Zeroes each 4 KiB page of the file that has the text."""
    with open(path, "r+b") as f:
        for match in re.finditer(re.escape(text.encode()), f.read()):
            os.pwrite(f.fileno(), bytes(4096), match.start() // 4096 * 4096)


signal.signal(signal.SIGPIPE, signal.SIG_DFL)
COMMANDS = (members, extract, has_listing, churn, write_alone, has_text, flip, zero_pages)
{command.__name__: command for command in COMMANDS}[sys.argv[1]](*sys.argv[2:])
