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

"""nfs.py: nfs-ganesha exports a mount with the configuration in dfs-guide(7).  When its address
moves to the server on another node, the handles that a client has still work."""

# setup: export GANESHA="$TOP/target/tools/ganesha"
# setup: [ -x "$GANESHA/usr/bin/ganesha.nfsd" ] || skip "no nfs-ganesha"
# cluster_up 2
# time limit: 5 * LIMIT

import contextlib
import errno
import glob
import os
import re
import subprocess

import nfs4
from lockers import TOP
from nodes import CLUSTER, A, B, eventually, fails, get, libc, processes, put, same

GANESHA, CLONE_NEWNS, CLONE_NEWNET = os.environ["GANESHA"], 0x20000, 0x40000000

def manual_export():
    with open(f"{TOP}/man/dfs-guide.7") as page:
        return re.search(r"^EXPORT \{.*?^\}", page.read(), re.DOTALL | re.MULTILINE)[0]

@contextlib.contextmanager
def server(mount):
    plugins, = glob.glob(f"{GANESHA}/usr/lib/*/ganesha")
    libraries = [f"{GANESHA}/usr/lib/ganesha", *glob.glob(f"{GANESHA}/**/*-linux-gnu", recursive=True)]
    with open("/run/ganesha.conf", "w") as conf:
        conf.write(f"""
            NFS_CORE_PARAM {{ Protocols = 4; Plugins_Dir = {plugins};
                              Enable_NLM = false; Enable_RQUOTA = false; }}
            NFSV4 {{ Graceless = true; RecoveryRoot = /run; UseGetpwnam = true; }}
            """ + manual_export().replace("Path = /dfs;", f'Path = "{mount}";'))
    words = ["-F", "-f", conf.name, "-p", "/run/ganesha.pid", "-L", f"{CLUSTER}/w.ganesha.err"]
    with subprocess.Popen([f"{GANESHA}/usr/bin/ganesha.nfsd", *words],
                          env={"LD_LIBRARY_PATH": ":".join(libraries)}) as process:
        try:
            eventually(lambda: nfs4.Client().lookup(None, "dfs"))
            yield nfs4.Client()
        finally:
            process.kill()

def failover(_):
    same(libc.unshare(CLONE_NEWNS | CLONE_NEWNET), 0)
    subprocess.run("mount --make-rslave / && mount -t tmpfs none /run && ip link set lo up",
                   shell=True, check=True)
    with server(A) as client:
        directory = client.mkdir(client.lookup(None, "dfs", "a", "b"), "made")
        file = client.lookup(None, "dfs", "a", "b", "file")
        client.write(file, b"second")
        same(client.read(file), b"second")
    os.rename(f"{A}/a/b/file", f"{A}/moved")
    with server(B) as client:
        same(client.read(file), b"second")
        client.write(file, b"third!")
        client.mkdir(directory, "more")
        same(get(f"{A}/moved"), b"third!")
        eventually(lambda: os.listdir(f"{A}/a/b/made") == ["more"])
    os.unlink(f"{B}/moved")
    with server(A) as client:
        fails(errno.ESTALE, client.read, file)
    return True

os.makedirs(f"{A}/a/b")
os.chmod(f"{A}/a/b", 0o777)
put(f"{A}/a/b/file", b"first")
os.chmod(f"{A}/a/b/file", 0o666)
processes(1, failover)
