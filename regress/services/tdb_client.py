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
"""tdb_client.py FILE: keeps a TDB database open, and answers each line of JSON with one line.

A line is a list of changes, and the answer is null once all have succeeded, or else the error.
A change is ["store" or "append", key, text, count], whose value is that many copies of the text.
The answer to an empty list is an object with all records."""

import json
import os
import sys

import tdb

# With few hash chains, the machines compete for the same locks and pages.
CHAINS = 13


def perform(database: tdb.Tdb, changes: list[tuple[str, str, str, int]]) -> dict[str, str] | None:
    if not changes:
        # A traversal finds the keys, and a lookup their values.
        records = ((key, database.get(key) or b"") for key in database)
        return {key.decode("latin-1"): value.decode("latin-1") for key, value in records}
    calls = {"store": database.store, "append": database.append}
    for call, key, text, count in changes:
        calls[call](key.encode(), text.encode() * count)
    return None


def main() -> None:
    database = tdb.open(sys.argv[1], CHAINS, tdb.DEFAULT, os.O_RDWR | os.O_CREAT)
    for line in sys.stdin:
        try:
            answer = perform(database, json.loads(line))
        except (OSError, RuntimeError) as error:
            answer = repr(error)
        print(json.dumps(answer), flush=True)
    database.close()


if __name__ == "__main__":
    main()
