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
"""rows.py insert | list NAME: the clients of the databases on this machine.

"insert" adds rows to each database that runs here.  It records the key and time of each
acknowledged row in /records/NAME, and each error in /records/NAME.errors.
"list" prints the keys of the rows that have the right value."""

import sys
import threading
import time
import uuid
from collections.abc import Callable, Iterable
from functools import partial
from typing import NoReturn

import psycopg2
import pymysql
import redis

# Seconds between rows, and between attempts to connect.
PAUSE = 0.25
ERRORS = (OSError, psycopg2.Error, pymysql.Error, redis.RedisError)


class Sql:
    def __init__(self, connection: psycopg2.extensions.connection | pymysql.Connection) -> None:
        self.connection = connection
        self.cursor = connection.cursor()
        self.cursor.execute("CREATE TABLE IF NOT EXISTS t (k CHAR(32) PRIMARY KEY, v TEXT)")
        connection.commit()

    def insert(self, key: str, value: str) -> None:
        self.cursor.execute("INSERT INTO t VALUES (%s, %s)", (key, value))
        self.connection.commit()

    def rows(self) -> Iterable[tuple[str, str]]:
        self.cursor.execute("SELECT k, v FROM t")
        return self.cursor.fetchall()


class Redis:
    def __init__(self, port: int) -> None:
        self.connection = redis.Redis("127.0.0.1", port, decode_responses=True)

    def insert(self, key: str, value: str) -> None:
        self.connection.hset("t", key, value)

    def rows(self) -> Iterable[tuple[str, str]]:
        return self.connection.hgetall("t").items()


CONNECT: dict[str, Callable[[], Sql | Redis]] = {
    "pg": lambda: Sql(psycopg2.connect(host="127.0.0.1", user="postgres")),
    "maria": lambda: Sql(pymysql.connect(host="127.0.0.1", user="root", database="test")),
    "redis": partial(Redis, 6379),
    "container": partial(Redis, 6380),
}


def value_of(key: str) -> str:
    """Returns up to 2 kilobytes."""
    return key * (int(key, 16) % 64 + 1)


def record(name: str, text: str) -> None:
    with open(f"/records/{name}", "a") as file:
        file.write(text + "\n")


def insert(name: str) -> NoReturn:
    while True:
        try:
            database = CONNECT[name]()
            while True:
                key = uuid.uuid4().hex
                database.insert(key, value_of(key))
                record(name, f"{key} {time.monotonic()}")
                time.sleep(PAUSE)
        except ERRORS as error:
            record(f"{name}.errors", repr(error))
            time.sleep(PAUSE)


def main() -> None:
    if sys.argv[1] == "insert":
        for name in CONNECT:
            threading.Thread(target=insert, args=(name,)).start()
        return
    for key, value in CONNECT[sys.argv[2]]().rows():
        if value == value_of(key):
            print(key)


if __name__ == "__main__":
    main()
