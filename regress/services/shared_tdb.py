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
"""All machines change one TDB database, through shared mappings and under fcntl locks."""

import json
from contextlib import ExitStack

from machines import Machine, check
from moves import without_web_load
from sessions import Session, session

FILE = "/dfs/db/shared.tdb"
CLIENT = f"python3 -B /given/tdb_client.py {FILE}"
# The rounds of each part.  In a round, each machine makes three changes.
ROUNDS = 20
# The record to which all machines append.
LOG = "log"
# The call, the key, and a value as copies of a text; see tdb_client.py.
Change = tuple[str, str, str, int]


class Model:
    """Makes up changes, and knows the records that must result."""

    def __init__(self) -> None:
        self.records: dict[str, str] = {}
        self.appended: list[str] = []

    def changes(self, new: int, old: int) -> list[Change]:
        """Adds one record, overwrites another, and appends to the log."""
        # Some values fit into the space of the old one, and others span several pages.
        stores = [
            ("store", f"key{new}", f"new{new} ", 1 + new * 37 % 200 * (1 + new // 50)),
            ("store", f"key{old}", f"over{new} ", 1 + new * 53 % 200 * (1 + new // 50)),
        ]
        self.records |= {key: text * count for _, key, text, count in stores}
        self.appended.append(str(new))
        return [*stores, ("append", LOG, f"{new} ", 1)]


def answer_of(client: Session) -> object:
    line = client.receive()
    check(line == "null" or line.startswith("{"), f"{client.name}: {line}")
    return json.loads(line)


def in_turns(clients: list[Session], model: Model) -> None:
    """No two calls overlap."""
    for number, client in enumerate(clients * ROUNDS):
        client.send(json.dumps(model.changes(number, number // 2)))
        answer_of(client)


def at_once(clients: list[Session], model: Model) -> None:
    """Each record of the first part is overwritten by one machine, so that its value is known."""
    count = len(clients) * ROUNDS
    for index, client in enumerate(clients):
        olds = range(index * ROUNDS, (index + 1) * ROUNDS)
        client.send(json.dumps([each for old in olds for each in model.changes(count + old, old)]))
    for client in clients:
        answer_of(client)


def check_database(machine: Machine, client: Session, model: Model, when: str) -> None:
    where = f"{machine}: {when}"
    client.send("[]")
    found = answer_of(client)
    assert isinstance(found, dict)
    log = found.pop(LOG, "").split()
    lost = model.records.items() - found.items()
    check(not lost, f"{where}: {len(lost)} of {len(model.records)} records are lost or changed")
    check(found == model.records, f"{where}: unknown keys: {found.keys() - model.records.keys()}")
    check(sorted(log) == sorted(model.appended), f"{where}: the appends have left {log}")
    verdict = machine.run(f"tdbtool {FILE} check")
    check(f"is OK and has {len(found) + 1} records" in verdict, f"{where}: {verdict}")


def size(machine: Machine) -> int:
    return int(machine.run(f"stat -c %s {FILE}"))


def tdb(machines: list[Machine]) -> None:
    """The machines write in turns, and then at the same time.  All must find every record."""
    first = machines[0]
    model = Model()
    with without_web_load(machines):
        with ExitStack() as stack:
            clients = []
            for machine in machines:
                clients.append(stack.enter_context(session(machine, CLIENT)))
                clients[-1].send("[]")
                check(answer_of(clients[-1]) == {}, f"{machine}: the new database has records")
            for part, name in (in_turns, "in turns"), (at_once, "at the same time"):
                before = size(first)
                part(clients, model)
                for machine, client in zip(machines, clients, strict=True):
                    check_database(machine, client, model, name)
                after = size(first)
                check(after > before, f"{name}: the file has not grown")
                print(f"tdb: {name}: {len(model.records)} records, {after} bytes", flush=True)
        for machine in machines:
            with session(machine, CLIENT) as client:
                check_database(machine, client, model, "after reopening")
        first.run(f"rm {FILE}")
