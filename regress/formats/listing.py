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
"""listing.py mount: prints everything that a user can see of a file system.

The mount must have "noatime yes", or listing it would change it.
"""

import errno
import hashlib
import os
import stat
import sys

# Its contents were never committed, so a start may keep or drop them.
UNCOMMITTED = b"./uncommitted"


def digest(data):
    return hashlib.sha256(data).hexdigest()[:16]


def contents(path):
    """The ranges that are not holes, each with the digest of its bytes."""
    fd = os.open(path, os.O_RDONLY)
    end = 0
    try:
        while True:
            start = os.lseek(fd, end, os.SEEK_DATA)
            end = os.lseek(fd, start, os.SEEK_HOLE)
            yield f"{start}-{end}:{digest(os.pread(fd, end - start, start))}"
    except OSError as e:
        if e.errno != errno.ENXIO:
            raise
    finally:
        os.close(fd)


def describe(path):
    st = os.lstat(path)
    yield ascii(path)[1:]
    yield f"{stat.filemode(st.st_mode)} {st.st_uid}:{st.st_gid} ino={st.st_ino}"
    yield f"links={st.st_nlink} size={st.st_size} blocks={st.st_blocks}"
    yield f"times={st.st_atime_ns},{st.st_mtime_ns},{st.st_ctime_ns}"
    if stat.S_ISREG(st.st_mode):
        yield from contents(path)
    elif stat.S_ISLNK(st.st_mode):
        yield f"target={digest(os.readlink(path))}"
    elif st.st_rdev:
        yield f"device={os.major(st.st_rdev)},{os.minor(st.st_rdev)}"
    for name in sorted(os.listxattr(path, follow_symlinks=False)):
        yield f"{name}={digest(os.getxattr(path, name, follow_symlinks=False))}"


def walk(path):
    print(*describe(path))
    if stat.S_ISDIR(os.lstat(path).st_mode):
        for name in sorted(os.listdir(path)):
            child = os.path.join(path, name)
            if child != UNCOMMITTED:
                walk(child)


os.chdir(sys.argv[1])
walk(b".")
