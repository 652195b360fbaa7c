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
"""load.py clients | writer: runs in a machine, and records in /records what was acknowledged.

The clients use nginx, PHP, Postfix and Dovecot.  The writer is a service that keeps one connection
to a database of its own.  Both carry on after an error, as a real service would."""

import ctypes
import imaplib
import os
import smtplib
import socket
import sqlite3
import ssl
import sys
import threading
import time
import urllib.request
import uuid
from collections.abc import Callable
from http.client import HTTPException
from typing import NoReturn

NODE = socket.gethostname()
USERS = {"node1": "anna", "node2": "bert", "node3": "carl"}
# Seconds between requests.  Mail is accepted faster than a slow machine can deliver it.
PAUSE = 2.0
MAIL_PAUSE = 5.0
# The defaults, less a margin for the granularity of timers.
MOUNT_TIMEOUT = 29.0
LOCK_LEASE = 9.0


def repeat(name: str, action: Callable[[str], object]) -> NoReturn:
    """Calls the action with one new key after another, and records those that succeed."""
    while True:
        key = uuid.uuid4().hex
        try:
            action(key)
        except (OSError, HTTPException, imaplib.IMAP4.error, sqlite3.Error) as error:
            print(f"{name}: {error!r}", flush=True)
        else:
            with open(f"/records/{name}", "a") as file:
                file.write(key + "\n")
        time.sleep(MAIL_PAUSE if name == "smtp" else PAUSE)


def fetch(path: str, expected: str) -> None:
    context = ssl.create_default_context(cafile="/given/ca.pem")
    with urllib.request.urlopen(f"https://example.org/{path}", context=context) as reply:
        if (text := reply.read().decode().strip()) != expected:
            raise HTTPException(text)


def send(key: str) -> None:
    user = list(USERS.values())[int(key, 16) % len(USERS)]
    with smtplib.SMTP("127.0.0.1") as smtp:
        smtp.sendmail("root@example.org", f"{user}@example.org", f"Subject: {key}\r\n\r\nhello\r\n")


def read_mail(_: str) -> None:
    with imaplib.IMAP4("127.0.0.1") as imap:
        imap.login(USERS[NODE], "secret")
        result, answer = imap.select()
        if result == "OK" and answer != [b"0"]:
            result, _reply = imap.fetch("*", "(BODY[])")
        if result != "OK":
            raise imap.error(result)


def clients() -> None:
    actions: dict[str, Callable[[str], object]] = {
        "page": lambda _: fetch("index.html", "welcome"),
        "php": lambda key: fetch(f"insert.php?key={key}", key),
        "smtp": send,
        "imap": read_mail,
    }
    for item in actions.items():
        threading.Thread(target=repeat, args=item).start()


def write_back(directory: int) -> NoReturn:
    """Writes back dirty mappings, which the kernel may otherwise delay for minutes."""
    while True:
        ctypes.CDLL(None).syncfs(directory)
        time.sleep(PAUSE)


def writer() -> None:
    directory = os.open("/dfs/db", os.O_RDONLY)
    threading.Thread(target=write_back, args=(directory,), daemon=True).start()
    path = f"/dfs/db/{NODE}.db"
    database = sqlite3.connect(path, isolation_level=None)

    def insert(key: str) -> None:
        nonlocal database
        start = time.monotonic()
        try:
            database.execute("INSERT INTO rows VALUES (?)", (key,))
        except sqlite3.Error as error:
            duration = time.monotonic() - start
            # A transaction that times out fails its connection.  The drop-in restarts the service.
            if duration >= MOUNT_TIMEOUT:
                sys.exit(f"writer: timed out: {error!r}")
            # A transaction that outlasts the lease can lose its lock; dfs-posix(7) says to reopen.
            if duration >= LOCK_LEASE and error.sqlite_errorname.startswith("SQLITE_IOERR"):
                database.close()
                database = sqlite3.connect(path, isolation_level=None)
            raise

    repeat("writer", insert)


if __name__ == "__main__":
    {"clients": clients, "writer": writer}[sys.argv[1]]()
