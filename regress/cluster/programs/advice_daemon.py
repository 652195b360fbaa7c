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

"""advice_daemon.py: follows the advice of the parent, of the configuration parser, of mount_dfs and
of dfsctl restart."""

# cluster_up 3

import os
import shutil
import signal
import subprocess
import sys

from advice import advice, fill, healthy, refusal, shell
from files import attempt, command, does
from lockers import TOP, Locker
from nodes import CLUSTER, A, check, eventually, get, put, same, skip
from restarts import ctl, edit_conf, pids

if sys.platform != "linux":
    skip("needs a UTS namespace")

NODE = f"{CLUSTER}/n1"
CONF, DATA, EXTRA = f"{NODE}/conf", f"{NODE}/db", f"{NODE}/extra"
NEW = os.environ["BIN"]
OLD = os.path.abspath(os.environ.get("OLD") or f"{TOP}/target/before")
BIN = f"{CLUSTER}/bin"
PROGRAMS = ("dfsd", "dfsctl", "mount_dfs", "raftd", "fused")
ORIGINAL = get(CONF)


def install(source, programs=PROGRAMS):
    for program in programs:
        os.rename(shutil.copy(f"{source}/{program}", f"{BIN}/new"), f"{BIN}/{program}")


def wrap_dfsd(commands):
    """Installs a dfsd that runs these commands first."""
    put(f"{BIN}/new", f'#!/bin/sh\n{commands}\nexec "{NEW}/dfsd" "$@"\n'.encode(), mode=0o755)
    os.rename(f"{BIN}/new", f"{BIN}/dfsd")


def start():
    ctl("start", 1)
    ctl("wait", 1)


def configure(lines=b""):
    put(CONF, ORIGINAL + (lines if isinstance(lines, bytes) else lines.encode()), os.O_TRUNC)


def errors(*words):
    """The messages of a program, which must fail."""
    done = subprocess.run(words, capture_output=True, check=False)
    check(done.returncode != 0, "succeeded", words)
    return done.stderr


def rejected(lines):
    configure(lines)
    return refusal(1, "reload")


def accepted(lines):
    configure(lines)
    same(does(1, "reload"), b"ok\n")


def mount(*options):
    return f'mount "{EXTRA}" {{\n' + "\n".join(options) + "\n}\n"


def hook(name, *options):
    return f"hook {name} {{\nuser nobody\n" + "\n".join(options) + "\n}\n"


def log():
    return get(f"{NODE}/log")


def mount_options():
    advice(rejected(mount("strict yes", "dirty yes")), "mount {}: strict and dirty: choose one")
    accepted(mount("strict yes"))
    for given in ("strict yes", "dirty yes"):
        _, other = advice(rejected(mount("ahead yes", given)), "mount {}: ahead and {}: choose one")
        accepted(mount(f"{other} yes"))
    advice(rejected(mount("maxage 5")), 'mount {}: maxage without dirty: add "dirty yes"')
    accepted(mount("maxage 5", "dirty yes"))
    printed = rejected(mount("snapshots yes", "wait yes"))
    *_, value = advice(printed, 'mount {}: snapshots and "{} {}": choose one')
    accepted(mount(f"wait {value}"))
    accepted(mount("snapshots yes"))
    accepted("")

    os.symlink(EXTRA, f"{NODE}/link")
    advice(rejected(f'mount "{NODE}/link"\n'), "is a symbolic link: name its target")
    accepted(f'mount "{os.readlink(f"{NODE}/link")}"\n')
    accepted("")


def syntax():
    printed = rejected(hook("h", "on quorum", "on leader", "run true")).split(CONF)[1]
    second, first = advice(printed, "on {}: the hook is already on {}: write a second hook")
    accepted(hook("h", f"on {first}", "run true") + hook("i", f"on {second}", "run true"))

    put(f"{A}/script", b"#!/bin/sh\n", mode=0o755)
    accepted(hook("h", "on quorum", f'run "{A}/script"'))
    _, _, program, _ = advice(
        log(),
        "warning: {} {}: {} is in a mount, so every node can run commands here as {}: "
        "use a local copy",
    )
    warnings = log().count(b"warning: hook ")
    accepted(hook("h", "on quorum", f'run "{shutil.copy(program, NODE)}"'))
    same(log().count(b"warning: hook "), warnings)

    service = f'service s {{\nmount "{EXTRA}"\nstart true\nstop true\naddress %s\n}}\n'
    advice(rejected(service % ctl("addr", 1).strip()), "address {}: belongs to a node: choose an unused one")
    accepted(service % "192.0.2.100")
    accepted("")

    text = "# comment\rlog slow 5\n"
    advice(
        rejected(text), "carriage return in a comment hides a statement: use one kind of line end"
    )
    accepted(text.replace("\r", "\n"))

    text = hook("h", "on quorum", 'run "echo caf\xe9"')
    advice(rejected(text.encode("latin-1")), "not UTF-8: convert the file")
    accepted(text)

    (statement,) = advice(rejected("reserve = 64M\n"), 'write "{}" without "="')
    accepted(f"{statement} 64M\n")

    advice(rejected('discover file "/etc/"\n'), "names a directory: add the file name")
    advice(rejected("discover multicast ff02::74\n"), "scope smaller than a site: use ff15::74")
    configure('discover file "/etc/hosts"\ndiscover multicast ff15::74\n')
    subprocess.run([f"{BIN}/dfsd", "-nf", CONF], check=True)
    accepted("")


def mount_dfs():
    program = (f"{BIN}/mount_dfs", "-s", f"{NODE}/dfsd.sock")
    point = f'{NODE}/a "b\\'
    os.mkdir(point)
    _, quoted = advice(errors(*program, point), '{}: not in dfsd.conf; add: mount "{}" { }')
    accepted(f'mount "{quoted}" {{ }}\n')
    same(os.listdir(point), os.listdir(A))

    advice(errors(*program, "-o", "update,ro", point), "{}: change dfsd.conf and use: dfsctl reload")
    accepted(f'mount "{quoted}" {{ read only yes }}\n')
    check(os.statvfs(point).f_flag & os.ST_RDONLY)
    accepted("")


def changes_that_need_more_than_a_reload():
    put(f"{NODE}/hosts", b"")
    advice(rejected(f'discover file "{NODE}/hosts"\n'), "{} cannot change: run dfsctl restart")
    does(1, "restart")
    does(1, "reload")

    holder = Locker(f"{A}/locked", os.O_RDWR | os.O_CREAT)
    holder.must("lock", "ex")
    advice(
        rejected("lock lease 20\n"),
        "lock lease cannot change: stop the programs that hold locks on this node, "
        "then run dfsctl restart",
    )
    holder.leave()
    does(1, "restart")
    healthy(1, 2, 3)

    edit_conf(1, "/dfsd.sock", "/other.sock")
    for word in ("reload", "restart"):
        advice(refusal(1, word), "socket cannot change: stop dfsd and start it")
    ctl("stop", 1)
    os.symlink("other.sock", f"{NODE}/dfsd.sock")
    start()
    healthy(1, 2, 3)
    ctl("stop", 1)
    os.unlink(f"{NODE}/dfsd.sock")
    configure()
    start()


def moving_the_data_directory():
    moved = f"{NODE}/new disk"
    empty = f"{NODE}/empty"
    os.makedirs(f"{empty}/lost+found")
    for directory in (moved, empty):
        # The advice for the other statements must not hide this one.
        configure("lock lease 20\n")
        edit_conf(1, "/dfsd.sock", "/other.sock")
        edit_conf(1, DATA, directory)
        named = advice(
            refusal(1, "reload"),
            "data cannot change: {} is empty, so a restart would take this node out of its "
            "cluster and start it without files: undo the change, and follow "
            '"Moving the data directory" in dfs-guide(7)',
        )
        same(named, (directory,))
    put(f"{empty}/identity", get(f"{DATA}/identity"))
    advice(
        refusal(1, "reload"),
        "data cannot change: a copy that was made while dfsd ran is unusable: "
        'undo the change, and follow "Moving the data directory" in dfs-guide(7)',
    )
    accepted("")
    fill(1)
    ctl("stop", 1)
    subprocess.run(["cp", "-Rp", DATA, moved], check=True)
    edit_conf(1, DATA, moved)
    start()
    healthy(1, 2, 3)
    shutil.rmtree(DATA)
    return moved


def failed_start():
    return errors(f"{BIN}/dfsd", "-df", CONF)


def owner_of_the_data_directory(data):
    ctl("stop", 1)
    os.rename(data, f"{NODE}/disk")
    # A directory of other programs must keep its owner.
    os.makedirs(f"{data}/other")
    advice(failed_start(), "it has other files: choose a new directory for data")
    os.rmdir(f"{data}/other")
    user, operand = advice(
        failed_start(), "it is empty: mount its disk if that is missing, or else run chown {} {}"
    )
    shell(1, f"chown {user} {operand}")
    advice(failed_start(), "mode {}, not 0700: run chmod 700 {}")
    os.rmdir(data)

    # A link stands for the disk.  The copy on it has lost its owner and its mode.
    os.symlink("disk", data)
    shell(1, f"chown -R 0:0 '{NODE}/disk'; chmod 755 '{NODE}/disk'")
    shell(1, "chown -R {} {}".format(*advice(failed_start(), "run chown -R {} {}")))
    shell(1, "chmod 700 " + advice(failed_start(), "mode {}, not 0700: run chmod 700 {}")[1])
    start()


def host_name():
    ctl("stop", 1)
    rename = "import os, socket, sys; socket.sethostname('a b'); os.execvp('sh', sys.argv[1:])"
    words = ("sh", f"{TOP}/regress/cluster/ctl", "-d", CLUSTER, "start", "1")
    subprocess.run(["unshare", "--uts", sys.executable, "-c", rename, *words], check=True)
    advice(log(), 'host name "{}": not a node name: add "name" to dfsd.conf')
    put(CONF, b"name web1\n", os.O_APPEND)
    does(1, "reload")
    eventually(lambda: b"web1" in attempt(1, "-N", "status").stdout)


def restarts():
    # raftd dies during the check.
    wrap_dfsd(f": >'{NODE}/checking'; exec sleep 600")
    with subprocess.Popen(command(1, "restart"), stderr=subprocess.PIPE) as restart:
        eventually(lambda: os.path.exists(f"{NODE}/checking"))
        install(NEW, ["dfsd"])
        os.kill(*pids(1, "raftd"), signal.SIGKILL)
        advice(
            restart.stderr.read(),
            "{}: closed by dfsd: see the log, and try again; stop and start an older release",
        )
    does(1, "restart")

    wrap_dfsd("unset DFSD_RESTART_CHECK")
    advice(refusal(1, "restart"), "{}: cannot take over: stop dfsd and start it")
    ctl("stop", 1)
    start()
    install(NEW, ["dfsd"])


def no_terminal():
    does(1, "quota", "-b", "1G", "/")
    words = ("quota", "-d", "/")
    advice(
        errors("setsid", "-w", *command(1, "-I", *words)),
        "-I: no terminal to ask on: nothing has changed: add -y to go ahead",
    )
    subprocess.run(["setsid", "-w", *command(1, "-I", "-y", *words)], check=True)


def static_cluster():
    """On a cluster of its own, which begins with the last release if that is built."""
    static = f"{CLUSTER}/static"
    dfsctl = (f"{BIN}/dfsctl", "-s", f"{static}/n1/dfsd.sock")
    has_old = os.path.exists(f"{OLD}/dfsd")
    install(OLD if has_old else NEW)
    try:
        ctl("-d", static, "-n", 1, "up")
        put(f"{static}/n1/mnt/file", b"kept")
        install(NEW)
        if has_old:
            advice(
                errors(*dfsctl, "status"),
                "IMSG_VERSION: {} from the other end, {} here: run dfsctl restart",
            )
            subprocess.run([*dfsctl, "restart"], check=True)
        else:
            print("SKIPPED: advice_daemon: the last release is not built: sh regress/before")
        before = get(f"{static}/n1/conf")
        put(f"{static}/n1/conf", before.replace(b'"demo"', b'"other"'), os.O_TRUNC)
        advice(
            errors(*dfsctl, "reload"),
            "cluster cannot change: a cluster keeps its name: undo the change",
        )
        put(f"{static}/n1/conf", before, os.O_TRUNC)
        subprocess.run([*dfsctl, "reload"], check=True)
        subprocess.run([*dfsctl, "status"], check=True)
        same(get(f"{static}/n1/mnt/file"), b"kept")
    finally:
        ctl("-d", static, "down")


os.mkdir(BIN)
os.mkdir(EXTRA)
os.environ["BIN"] = BIN
static_cluster()
fill(1)
ctl("stop", 1)
start()
mount_options()
syntax()
mount_dfs()
no_terminal()
changes_that_need_more_than_a_reload()
restarts()
owner_of_the_data_directory(moving_the_data_directory())
host_name()
healthy(1, 2, 3)
