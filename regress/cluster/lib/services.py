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

"""services.py: a service that only records its commands, for programs that nodes.py runs.

Each command appends a line to one file, and obeys a file of the node such as start.fails or
stop.hangs.  The service counts as running while the node has the file "up".
"""

import contextlib
import json
import os
import subprocess

from files import attempt, does
from nodes import CLUSTER, eventually, get, put
from restarts import ctl, pids

EVENTS = f"{CLUSTER}/events"
SCRIPT = f"{CLUSTER}/service"
NETWORK = ctl("addr", 1).strip().rpartition(".")[0]
ADDRESS = f"{NETWORK}.100"
ADDRESS6 = "fd77::100"

put(EVENTS, b"")
put(SCRIPT, f"""cd {CLUSTER}/n$2
[ $1 = check ] || echo $1 $2 $DFSD_SERVICE $DFSD_SERVICE_FENCE >>{EVENTS}
while [ -e $1.hangs ]; do sleep 0.05; done
[ ! -e $1.fails ] || exit 3
case $1 in
start) touch up ;;
stop) rm -f up ;;
check) echo checked && test -e up ;;
esac
""".encode())


def volume(node):
    return f"{CLUSTER}/n{node}/vol"


def block(node, *options, name="db", point=None, subtree="/db"):
    """A service block.  The lease is long, because a busy machine pauses for seconds."""
    commands = [f'{word} "sh {SCRIPT} {word} {node}"' for word in ("start", "stop", "check")]
    lines = [f'mount "{point or volume(node)}" subtree "{subtree}"', *commands, "interval 1", *options]
    if not any(option.startswith("lease") for option in options):
        lines.append("lease 20")
    return f'service "{name}" {{\n' + "".join(f"\t{line}\n" for line in lines) + "}\n"


def write_conf(node, text):
    """Makes `text` the part of the node's dfsd.conf that has its services."""
    os.makedirs(volume(node), exist_ok=True)
    path = f"{CLUSTER}/n{node}/conf"
    head = get(path).partition(b"# services\n")[0]
    put(path, head + b"# services\n" + text.encode(), os.O_TRUNC)


def configure(node, text):
    write_conf(node, text)
    does(node, "reload")


def shown(node, name="db"):
    done = attempt(node, "-j", "show", "services")
    services = json.loads(done.stdout)["services"] if done.returncode == 0 else []
    return next((service for service in services if service["name"] == name), {})


def shows(node, name="db", /, **want):
    """Waits until the node shows the service with these values, and returns all of them."""
    seen = {}

    def matches():
        seen.clear()
        seen.update(shown(node, name))
        return all(seen.get(key) == value for key, value in want.items())

    eventually(matches, "not shown", want, seen)
    return seen


def events():
    """The start and stop commands so far, each as its word and its node."""
    lines = (line.split() for line in get(EVENTS).decode().splitlines())
    return [(word, int(node)) for word, node, *_ in lines]


@contextlib.contextmanager
def told(flag, *nodes):
    """Within the block, the nodes have this file, which their commands obey."""
    for node in nodes:
        put(f"{CLUSTER}/n{node}/{flag}", b"")
    try:
        yield
    finally:
        for node in nodes:
            os.unlink(f"{CLUSTER}/n{node}/{flag}")


def is_mounted(node):
    return f" {volume(node)} ".encode() in get("/proc/self/mountinfo")


def addresses(node):
    """Those of ADDRESS and ADDRESS6 that the node has."""
    return {ADDRESS, ADDRESS6} & set(ctl("exec", node, "ip", "-o", "address").replace("/", " ").split())


def service_pid(node):
    (parent,) = pids(node, "parent")
    return int(subprocess.check_output(["pgrep", "-P", str(parent), "-f", "dfsd: service db"]))
