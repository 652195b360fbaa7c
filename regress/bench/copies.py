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

"""The programs that write a large file in compare.py and features.py.

Each is a shell command that copies the local file $FILE, or its archive $FILE.tar, to the name
"file" in the current directory.  It ends with fsync(2), so that no system gains by deferring work.
"""

import base64
import functools
import random
import tarfile
from pathlib import Path

MIB = 1 << 20
COPIES = {
    "dd": 'dd if="$FILE" of=file bs=1M status=none && sync file',
    "cp": 'cp --reflink=never "$FILE" file && sync file',
    "rsync": 'rsync "$FILE" file && sync file',
    "tar": 'tar -xf "$FILE.tar" && sync file',
    "stdio": 'sed "" "$FILE" >file && sync file',
}


@functools.cache
def source_file(directory: Path, mebibytes: int) -> Path:
    """Creates a file of random lines, and its archive."""
    path = directory / f"file.{mebibytes}"
    block = base64.encodebytes(random.Random(1).randbytes(MIB))[: MIB - 1] + b"\n"
    with path.open("wb") as file:
        file.writelines([block] * mebibytes)
    with tarfile.open(f"{path}.tar", "w") as archive:
        archive.add(path, "file")
    return path
