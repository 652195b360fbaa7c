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
"""rows.py insert | list NAME ADDRESS: a client that knows only the address of a database.

"insert" adds rows without end.  It prints "ok", the key and the time of each acknowledged row, and
"error" and the text of each error.  "list" prints the keys of the rows that have the right value."""

import socket
import sys
import time
import uuid
from collections.abc import Callable, Iterable
from typing import NoReturn

import psycopg2
import pymysql
import redis

# Seconds between rows, and between attempts to connect.
PAUSE = 0.1
ERRORS = (OSError, psycopg2.Error, pymysql.Error, redis.RedisError)
USER = PASSWORD = "client"
# A client gives up on a machine that is silent for a second, but waits for a slow server.
SILENCE_MS = 1000
TCP_OPTIONS = {socket.TCP_USER_TIMEOUT: SILENCE_MS, socket.TCP_KEEPIDLE: 1, socket.TCP_KEEPINTVL: 1}


def connect(address: str, port: int) -> socket.socket:
    stream = socket.socket()
    stream.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for option, value in TCP_OPTIONS.items():
        stream.setsockopt(socket.IPPROTO_TCP, option, value)
    stream.connect((address, port))
    return stream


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


def postgres(address: str) -> Sql:
    options = {"tcp_user_timeout": SILENCE_MS, "keepalives_idle": 1, "keepalives_interval": 1}
    return Sql(psycopg2.connect(host=address, user=USER, password=PASSWORD, **options))


def maria(address: str) -> Sql:
    connection = pymysql.connect(user=USER, password=PASSWORD, database=USER, defer_connect=True)
    connection.connect(connect(address, 3306))
    return Sql(connection)


class Redis:
    def __init__(self, address: str) -> None:
        self.connection = redis.Redis(
            address,
            password=PASSWORD,
            decode_responses=True,
            socket_keepalive=True,
            socket_keepalive_options=TCP_OPTIONS,
        )

    def insert(self, key: str, value: str) -> None:
        self.connection.hset("t", key, value)

    def rows(self) -> Iterable[tuple[str, str]]:
        return self.connection.hgetall("t").items()


class Lmdb:
    def __init__(self, address: str) -> None:
        self.stream = connect(address, 7000).makefile("rw")

    def ask(self, line: str) -> str:
        print(line, file=self.stream, flush=True)
        reply = self.stream.readline()
        if not reply.endswith("\n"):
            raise ConnectionError("closed by the server")
        return reply

    def insert(self, key: str, value: str) -> None:
        self.ask(f"{key} {value}")

    def rows(self) -> Iterable[tuple[str, str]]:
        return (row.partition("=")[::2] for row in self.ask("list").split())


CONNECT: dict[str, Callable[[str], Sql | Redis | Lmdb]] = {
    "pg": postgres,
    "maria": maria,
    "redis": Redis,
    "lmdb": Lmdb,
}


def value_of(key: str) -> str:
    """Returns up to 2 kilobytes."""
    return key * (int(key, 16) % 64 + 1)


def insert(name: str, address: str) -> NoReturn:
    while True:
        try:
            database = CONNECT[name](address)
            while True:
                key = uuid.uuid4().hex
                database.insert(key, value_of(key))
                print("ok", key, time.time(), flush=True)
                time.sleep(PAUSE)
        except ERRORS as error:
            print("error", repr(error), flush=True)
            time.sleep(PAUSE)


def main() -> None:
    _, command, name, address = sys.argv
    if command == "insert":
        insert(name, address)
    for key, value in CONNECT[name](address).rows():
        if value == value_of(key):
            print(key)


if __name__ == "__main__":
    main()
