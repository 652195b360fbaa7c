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
"""census.py directory checkpoint: says what a log has after that index.

The layout of the log is in raftd/src/store/wal/mod.rs.  The names of the operations are
taken from their golden bytes.
"""

import re
import struct
import sys
from pathlib import Path

ENTRY, INDIRECT_APPEND = 4, 9


def operation_names():
    golden = (Path(__file__).parent.parent / "golden/types.ok").read_text()
    samples = re.findall(r"^Op\b.*\t(..)\w* :(\w+)", golden, re.MULTILINE)
    return {int(number, 16): name for number, name in samples}


def records(segment):
    """Kind, index and body of each record."""
    at = 4096
    while segment[at : at + 4] == b"dfWR" and segment[at + 8 : at + 16] == segment[16:24]:
        index, size = struct.unpack_from("<QI", segment, at + 16)
        yield segment[at + 4], index, segment[at + 40 : at + 40 + size]
        at += 40 + (size + 7) // 8 * 8


def operation(entry, names):
    # The last byte of each varint: the log id, the kind of entry, and the command.
    fields = [byte for byte in entry if byte < 128]
    if fields[3] != 1:
        return "Blank" if fields[3] == 0 else "Membership"
    return names[fields[10 if fields[4] else 7]]


def main(wal, checkpoint):
    names, found, last, delegation = operation_names(), set(), 0, None
    for path in sorted(wal.glob("[0-9]*")):
        for kind, index, body in records(path.read_bytes()):
            if kind == INDIRECT_APPEND and index > checkpoint:
                found.add("indirect-append")
            elif kind == ENTRY:
                name, last = operation(body, names), index
                found.update([name] if index > checkpoint else [])
                delegation = name if name in ("Hold", "HoldPart", "LetGo") else delegation
    found.update(["delegation-held"] if delegation in ("Hold", "HoldPart") else [])
    found.update(["copied-append"] if any(wal.glob("copy.*")) else [])
    print(f"checkpoint {checkpoint} last {last}:", *sorted(found))


main(Path(sys.argv[1]), int(sys.argv[2]))
