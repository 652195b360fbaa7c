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

"""nginx.py: on each node, nginx serves from a bind mount in another mount namespace and a writer
keeps a file open, while each node in turn is upgraded, has its raftd killed and is resynced.
No request fails and no acknowledged write is lost.  The longest pauses are printed."""

# setup: export SERVER="$TOP/target/tools/nginx/usr/sbin/nginx"
# setup: [ -x "$SERVER" ] || skip "no nginx"
# cluster_up 3 -o "ahead no"
# setup: private_programs
# afterwards: dfsctl 1 verify || fail "see above"

import http.client
import itertools
import os
import signal
import subprocess

import restarts
from nodes import (
    CLUSTER,
    LIMIT,
    MOUNTS,
    A,
    at,
    check,
    eventually,
    everywhere,
    get,
    libc,
    put,
    same,
    write,
)
from restarts import Worker

NODES, PR_SET_PDEATHSIG = (1, 2, 3), 1
PAGES = {"index.html": b"hello\n", "image": os.urandom(300_000)}

def root(node):
    return f"{CLUSTER}/www{node}"

def start_nginx(node):
    """A single process, which ends with this one."""
    prefix = f"{CLUSTER}/nginx{node}"
    os.mkdir(prefix)
    kinds = "client_body", "proxy", "fastcgi", "uwsgi", "scgi"
    put(f"{prefix}/conf", f"""
        daemon off;
        master_process off;
        pid {prefix}/pid;
        error_log stderr;
        events {{ }}
        http {{
            {"".join(f"{kind}_temp_path {prefix}/{kind};" for kind in kinds)}
            access_log off;
            sendfile on;
            server {{ listen 127.0.0.1:{8000 + node}; root {root(node)}; }}
        }}""".encode())
    # preexec_fn is safe, because this program starts no threads.
    server = subprocess.Popen([os.environ["SERVER"], "-e", "stderr", "-p", prefix, "-c", f"{prefix}/conf"],
                              preexec_fn=lambda: libc.prctl(PR_SET_PDEATHSIG, signal.SIGKILL))  # noqa: PLW1509
    eventually(lambda: fetch(node, "index.html"), "nginx does not answer")
    return server

def fetch(node, page):
    connection = http.client.HTTPConnection("127.0.0.1", 8000 + node, timeout=LIMIT)
    try:
        connection.request("GET", f"/{page}")
        response = connection.getresponse()
        same(response.status, 200, node, page)
        return response.read()
    finally:
        connection.close()

def client(node):
    for page in itertools.cycle(PAGES):
        check(fetch(node, page) == PAGES[page], "wrong contents", node, page)
        yield

def record(n):
    return b"%09d\n" % n

def writer(node):
    fd = os.open(f"{root(node)}/log{node}", os.O_WRONLY | os.O_CREAT)
    for n in itertools.count():
        write(fd, record(n))
        if n % 2:
            os.fsync(fd)
        yield

os.mkdir(f"{A}/www")
for page, data in PAGES.items():
    put(f"{A}/www/{page}", data)
    everywhere("www", page)
restarts.unshare(restarts.CLONE_NEWNET)
subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
for node in NODES:
    restarts.bind(f"{MOUNTS[node - 1]}/www", root(node))
servers = [start_nginx(node) for node in NODES]
clients, writers = ([Worker(work, node) for node in NODES] for work in (client, writer))

def longest_pause(workers):
    return round(1000 * max(worker.take_pause() for worker in workers))

restarts.all_go_on(clients + writers)
longest_pause(clients + writers)
for fault in restarts.upgrade, restarts.kill_raftd, restarts.resync:
    for node in NODES:
        fault(node)
        restarts.all_go_on(clients + writers)
    print(f"{fault.__name__}: longest pause: request {longest_pause(clients)} ms,",
          f"write {longest_pause(writers)} ms", flush=True)

print(sum(worker.finish() for worker in clients), "requests without an error")
for node, worker in zip(NODES, writers):
    written = b"".join(map(record, range(worker.finish())))
    for path in at("www", f"log{node}"):
        check(get(path) == written, "a write is lost", path)
for server in servers:
    server.kill()
    server.wait()
