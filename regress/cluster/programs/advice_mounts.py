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

# cluster_up 3
"""Follows the advice about the mounts of node 2, which health on node 1 gives."""

import os
import signal
import subprocess
import sys

from advice import advice, fill, healthy, remedy, shell
from files import does
from nodes import CLUSTER, A, B, check, eventually, get, put, same, skip
from restarts import ctl, edit_conf, logged, pids

if sys.platform != "linux":
    skip("needs strace")

WWW = f"{CLUSTER}/n2/w w"


def process(*title):
    """The child of node 2 whose title in ps(1) has all these words."""
    (parent,) = pids(2, "parent")
    table = subprocess.check_output(["ps", "-o", "pid=,args=", "--ppid", str(parent)], text=True)
    (pid,) = (line.split()[0] for line in table.splitlines() if all(w in line for w in title))
    return int(pid)


def make_site(name):
    os.mkdir(f"{A}/{name}")
    put(f"{A}/{name}/index", name.encode())


def shows(name):
    eventually(lambda: get(f"{WWW}/index") == name.encode(), name)
    healthy(1, 2, 3)


def reconfigure(printed, old, new):
    advice(printed, "change the subtree in dfsd.conf and run dfsctl reload on that node")
    edit_conf(2, f'subtree "/{old}"', f'subtree "/{new}"')
    shell(2, "dfsctl reload")


def detached_mount():
    subprocess.run(["umount", "-l", B], check=True)
    (point,) = remedy(1, "mount", "run mount_dfs {} on that node", of=2)
    shell(2, f"mount_dfs {point}")
    healthy(1, 2, 3)


def hung_fused():
    os.kill(*pids(2, "fused"), signal.SIGSTOP)
    remedy(1, "mount", "if it persists, kill that fused with SIGKILL, and dfsd starts another", 2)
    os.kill(process("fused", B), signal.SIGKILL)
    healthy(1, 2, 3)


def lookup_process_that_cannot_start():
    (parent,) = pids(2, "parent")
    inject = ["-e", "trace=seccomp", "-e", "inject=seccomp:error=EINVAL", "-p", str(parent)]
    with subprocess.Popen(["strace", "-fo", "/dev/null", *inject], stderr=subprocess.PIPE) as cause:
        try:
            check(b"attached" in cause.stderr.readline())
            os.kill(process("lookup"), signal.SIGKILL)
            eventually(lambda: logged(2, "cannot be confined: seccomp"))
            remedy(
                1, "lookup", "correct the cause in the log of that node; dfsd keeps restarting it"
            )
        finally:
            cause.terminate()
            cause.communicate()
    healthy(1, 2, 3)


def missing_subtree():
    os.mkdir(WWW)
    with open(f"{CLUSTER}/n2/conf", "a") as conf:
        conf.write(f'mount "{WWW}" {{\n\tsubtree "/www"\n}}\n')
    does(2, "reload")
    remedy(1, "subtree", "create it through another mount, or with dfsctl txn", of=2)
    shell(2, "dfsctl txn", b"mkdir /www\ncommit\n")
    healthy(1, 2, 3)
    os.rmdir(f"{A}/www")
    remedy(1, "subtree", "create it through another mount, or with dfsctl txn", of=2)
    make_site("www")
    shows("www")


def renamed_subtree():
    os.rename(f"{A}/www", f"{A}/moved")
    remedy(1, "subtree", "rename it back before a reboot, or {}", of=2)
    os.rename(f"{A}/moved", f"{A}/www")
    shows("www")
    os.rename(f"{A}/www", f"{A}/moved")
    reconfigure(*remedy(1, "subtree", "rename it back before a reboot, or {}"), "www", "moved")
    shows("www")


def replaced_subtree():
    def deploy(name):
        make_site(name)
        os.rename(f"{A}/moved", f"{A}/before.{name}")
        os.rename(f"{A}/{name}", f"{A}/moved")
        return remedy(
            1,
            "subtree",
            "a reboot will switch it; to switch now, run mount_dfs -u {} && mount_dfs {} on that node",
        )

    shell(2, "mount_dfs -u {} && mount_dfs {}".format(*deploy("second")))
    shows("second")
    deploy("third")
    ctl("stop", 2)
    ctl("start", 2)
    shows("third")


def subtree_that_is_a_link():
    def replace_by_link(name):
        os.unlink(f"{A}/moved/index")
        os.rmdir(f"{A}/moved")
        make_site(name)
        os.symlink(name, f"{A}/moved")
        return remedy(1, "subtree", "put a directory there, or {}", of=2)

    replace_by_link("fourth")
    os.unlink(f"{A}/moved")
    os.rename(f"{A}/fourth", f"{A}/moved")
    shows("fourth")
    reconfigure(*replace_by_link("fifth"), "moved", "fifth")
    shows("fifth")


fill(2)
detached_mount()
hung_fused()
lookup_process_that_cannot_start()
missing_subtree()
renamed_subtree()
replaced_subtree()
subtree_that_is_a_link()
same(get(f"{A}/before.second/index"), b"www")
