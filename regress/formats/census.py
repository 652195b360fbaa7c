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


def varints(data):
    value = shift = 0
    for byte in data:
        value |= (byte & 127) << shift
        shift += 7
        if byte < 128:
            yield value
            value = shift = 0


def operation(entry, names):
    """The name of the operation, the session that proposed it, if any, and its first field."""
    # The log ID (3 fields), the kind of entry, the optional origin (3), the time (2).
    fields = list(varints(entry))
    if fields[3] != 1:
        return "Blank" if fields[3] == 0 else "Membership", None, None
    session, at = (fields[5], 10) if fields[4] else (None, 7)
    return names[fields[at]], session, fields[at + 1]


def main(wal, checkpoint):
    names, found, last, holders = operation_names(), set(), 0, set()
    for path in sorted(wal.glob("[0-9]*")):
        for kind, index, body in records(path.read_bytes()):
            if index <= checkpoint:
                continue
            if kind == INDIRECT_APPEND:
                found.add("indirect-append")
            elif kind == ENTRY:
                name, session, argument = operation(body, names)
                found.add(name)
                last = index
                # A request for a delegation may be refused; a batch proves that it was not.
                if name == "Batch":
                    holders.add(session)
                elif name == "ReleaseDelegation" and argument in holders:
                    holders.remove(argument)
                    found.update(["delegation-revoked"] if session is None else [])
    found.update(["delegation-held"] if holders else [])
    found.update(["copied-append"] if any(wal.glob("copy.*")) else [])
    print(f"checkpoint {checkpoint} last {last}:", *sorted(found))


main(Path(sys.argv[1]), int(sys.argv[2]))
