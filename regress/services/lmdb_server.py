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
"""A server that keeps rows in LMDB, whose locks are in a shared mapping where dfsd cannot see them.

It answers the line "KEY VALUE" with "ok" after the commit, and "list" with all rows on one line."""

import socketserver

import lmdb

DATABASE = lmdb.open("/var/lib/lmdb", map_size=1 << 28)


class Handler(socketserver.StreamRequestHandler):
    def handle(self) -> None:
        for line in self.rfile:
            key, _, value = line.strip().partition(b" ")
            with DATABASE.begin(write=bool(value)) as transaction:
                if value:
                    transaction.put(key, value)
                    reply = b"ok"
                else:
                    reply = b" ".join(b"=".join(row) for row in transaction.cursor())
            self.wfile.write(reply + b"\n")


class Server(socketserver.ThreadingTCPServer):
    allow_reuse_address = True


if __name__ == "__main__":
    Server(("", 7000), Handler).serve_forever()
