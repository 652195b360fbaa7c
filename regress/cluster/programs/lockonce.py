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

"""lockonce.py: each instance of a service holds a local flock(2), so any overlap is noticed."""

import os
import signal
import subprocess
import sys

import restarts
from files import command, does, refuses
from lockers import ctl, shown, waiters
from nodes import CLUSTER, LIMIT, A, check, eventually, get, put, same, there

EX_UNAVAILABLE, EX_SOFTWARE, EX_TEMPFAIL = 69, 70, 75
LOCAL = f"{CLUSTER}/local"
# It ignores every signal that it can, and ends when its file "run" is removed.
SERVICE = f"{LOCAL}/service.py"
os.mkdir(LOCAL)
put(SERVICE, b"""import fcntl, os, signal, sys, time
lock, own = sys.argv[1:]
for number in signal.SIGHUP, signal.SIGINT, signal.SIGTERM:
    signal.signal(number, lambda number, _: open(f"{own}.{number}", "w").close())
held = open(lock, "w")
try:
    fcntl.flock(held, fcntl.LOCK_EX | fcntl.LOCK_NB)
except BlockingIOError:
    open(f"{lock}.overlap", "w").close()
open(f"{own}.run", "w").close()
with open(f"{own}.new", "w") as fence:
    fence.write(os.environ["DFSD_LOCK_FENCE"])
os.rename(f"{own}.new", f"{own}.fence")
while os.path.exists(f"{own}.run"):
    time.sleep(0.1)
""")
instances = []


def service(name, own):
    return f"{sys.executable} -IS {SERVICE} {LOCAL}/{name} {own}"


def no_overlap():
    same([name for name in os.listdir(LOCAL) if name.endswith(".overlap")], [])


class Instance:
    """dfsctl lock on /name, which holds or awaits the lock.  The service is a child of a shell."""

    def __init__(self, node, name, *options, script="{}; exit 3"):
        self.own = f"{LOCAL}/{name}.{len(instances)}"
        script = script.format(service(name, self.own))
        self.process = subprocess.Popen(
            command(node, "lock", *options, f"/{name}", "sh", "-c", script),
            stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE,
            start_new_session=True)
        self.pid = self.process.pid
        instances.append(self)
        eventually(lambda: self.has_started() or self.listed(node), name)

    def listed(self, node):
        return [lock for lock in shown(node) if lock["pid"] == self.pid]

    def has_started(self):
        return there(f"{self.own}.fence")

    def starts(self):
        eventually(self.has_started, self.own)
        no_overlap()
        return int(get(f"{self.own}.fence"))

    def got(self, number):
        return there(f"{self.own}.{number}")

    def exits(self, status):
        same(self.process.wait(LIMIT), status, self.own)

    def finish(self, status=3):
        self.starts()
        os.unlink(f"{self.own}.run")
        self.exits(status)

    def has_lost(self):
        self.exits(EX_SOFTWARE)
        check(b"lock lost" in self.process.stderr.read(), self.own)

    def guard(self):
        table = subprocess.check_output(["ps", "-A", "-o", "ppid=,pid=,args="], text=True)
        rows = (line.split() for line in table.splitlines())
        (pid,) = (int(r[1]) for r in rows if int(r[0]) == self.pid and "dfsctl" in r[2])
        return pid


def pair(name, first, second, **options):
    """A holder and a waiter on these nodes."""
    put(f"{A}/{name}", b"")
    holder = Instance(first, name, **options)
    holder.starts()
    return holder, Instance(second, name)


def takes_over(holder, waiter):
    check(waiter.starts() > holder.starts(), "the fencing token has not risen")
    waiter.finish()


def stop_and_start(node):
    ctl("stop", node)
    ctl("start", node)


def kill_and_start(node):
    ctl("kill", node)
    ctl("start", node)


def restarts_keep_holder_and_queue():
    holder, first = pair("kept", 1, 1)
    remote = Instance(3, "kept")
    limited = Instance(1, "kept", "-w", "3000")
    last = Instance(1, "kept")
    # A command may remove its file, which ends the lock and the waits for it.
    remover, too_late = pair("removed", 1, 1)
    os.unlink(f"{A}/removed")
    too_late.exits(EX_UNAVAILABLE)
    def table():
        return [(lock["number"], lock["pid"], lock["held"]) for lock in shown(3)]
    eventually(lambda: len(table()) == 5)
    before = table()
    for fault in restarts.restart, restarts.kill_raftd_twice, stop_and_start, kill_and_start:
        print(fault.__name__, flush=True)
        fault(1)
        ctl("wait", 1)
        refuses(EX_TEMPFAIL, "/kept", 1, "lock", "-w", "0", "/kept", "true")
        same(table(), before)
    impatient = Instance(1, "kept", "-w", "3")
    with restarts.raftd_down(1):
        impatient.exits(EX_TEMPFAIL)
    for instance in remover, holder, first:
        instance.finish()
        check(not instance.got(signal.SIGTERM), "terminated needlessly", instance.own)
    # The lock is granted to a waiter while its raftd is down.
    remote.starts()
    with restarts.raftd_down(1):
        remote.finish()
        eventually(lambda: any(lock["held"] for lock in limited.listed(3)))
    limited.finish()
    last.starts()
    cancelled = Instance(1, "kept")
    does(3, "cancel", str(cancelled.listed(1)[0]["number"]))
    cancelled.exits(EX_UNAVAILABLE)
    last.finish()


def signals_end_the_command_first():
    numbers = signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGKILL, signal.SIGUSR1
    pairs = {n: pair(n.name, 1, 3, script="{} & wait") for n in numbers}
    paused, patient = pair("stopped", 1, 3)
    os.killpg(paused.pid, signal.SIGSTOP)
    for number, (holder, _) in pairs.items():
        os.killpg(holder.pid, number)
    for number, (holder, waiter) in pairs.items():
        takes_over(holder, waiter)
        check(holder.got(signal.SIGTERM), number)
        holder.exits(-number if number in (signal.SIGKILL, signal.SIGUSR1) else 128 + number)
    check(not patient.has_started() and not paused.got(signal.SIGTERM))
    os.killpg(paused.pid, signal.SIGCONT)
    # Of a stopped waiter, only dfsctl itself is continued.
    os.killpg(patient.pid, signal.SIGSTOP)
    os.kill(patient.pid, signal.SIGCONT)
    paused.finish()
    patient.finish()

    # A command that exits by itself leaves its background processes running.
    starter = Instance(1, "stopped", script="{} &")
    starter.exits(0)
    does(3, "lock", "/stopped", "true")
    starter.starts()
    check(not starter.got(signal.SIGTERM))
    starter.finish(0)


def an_ignored_hangup_stays_ignored():
    """Neither dfsctl nor the command may act on it, as under nohup(1)."""
    put(f"{A}/nohup", b"")
    script = 'kill -HUP $PPID $$; read -r line; echo "$line"'
    job = subprocess.Popen(["nohup", *command(1, "lock", "/nohup", "sh", "-c", script)],
                           stdin=subprocess.PIPE, stdout=subprocess.PIPE, start_new_session=True)
    same((job.communicate(b"alive\n", LIMIT)[0], job.returncode), (b"alive\n", 0))


def a_new_lease_ends_the_command_first():
    holder, waiter = pair("lease", 2, 3)
    other, local = pair("local", 3, 2)
    restarts.edit_conf(2, "lock lease 3600", "lock lease 5")
    restart = subprocess.Popen(command(2, "restart"), stdout=subprocess.DEVNULL)
    eventually(lambda: holder.got(signal.SIGTERM))
    check(not waiter.has_started())
    holder.finish(EX_SOFTWARE)
    takes_over(holder, waiter)
    same(restart.wait(LIMIT), 0)
    other.finish()
    local.finish()


def a_killed_guard_ends_the_command_first():
    alone, both = pair("guard", 2, 3), pair("both", 2, 3)
    os.kill(alone[0].guard(), signal.SIGKILL)
    guard = both[0].guard()
    for number in signal.SIGSTOP, signal.SIGKILL:
        os.kill(both[0].pid, number)
        os.kill(guard, number)
    takes_over(*alone)
    takes_over(*both)
    alone[0].has_lost()


def add_hook(node):
    own = f"{LOCAL}/hook.{node}"
    with open(f"{CLUSTER}/n{node}/conf", "a") as conf:
        conf.write(f'hook once {{\non change /hook\nlock /hook\nuser root\ntimeout 3600\n'
                   f'run "{service("hook", own)}"\n}}\n')
    does(node, "reload")
    return own


def an_outage_ends_the_command_first(begin, end):
    print(begin, flush=True)
    holder, waiter = pair(begin, 2, 3)
    stopped, next_one = pair(f"{begin}-stopped", 2, 3)
    other, local = pair(f"{begin}-local", 3, 2)
    stopped.process.send_signal(signal.SIGSTOP)
    ctl(begin, 2)
    takes_over(holder, waiter)
    takes_over(stopped, next_one)
    stopped.process.send_signal(signal.SIGCONT)
    for instance in holder, stopped:
        instance.has_lost()
        check(instance.got(signal.SIGTERM))
    ctl(*end)
    ctl("wait", 2)
    other.finish()
    local.finish()


def a_hung_raftd_ends_commands_and_hooks():
    put(f"{A}/hook", b"")
    first = add_hook(2)
    eventually(lambda: there(f"{first}.fence"))
    second = add_hook(3)
    eventually(lambda: waiters(3))
    an_outage_ends_the_command_first("pause", ("resume", 2))
    eventually(lambda: there(f"{second}.fence"))
    check(there(f"{first}.{signal.SIGTERM}"))
    no_overlap()
    os.unlink(f"{second}.run")


def end_all():
    for instance in instances:
        instance.process.kill()
    for name in os.listdir(LOCAL):
        if name.endswith(".run"):
            os.unlink(f"{LOCAL}/{name}")


# Until then, a lock does not outlast a stop of dfsd.
eventually(lambda: b"version" not in does(1, "status").splitlines()[0])
# The caller may ignore it, which the commands would inherit.
signal.signal(signal.SIGHUP, signal.SIG_DFL)
try:
    restarts_keep_holder_and_queue()
    signals_end_the_command_first()
    an_ignored_hangup_stays_ignored()
    a_new_lease_ends_the_command_first()
    a_killed_guard_ends_the_command_first()
    a_hung_raftd_ends_commands_and_hooks()
    an_outage_ends_the_command_first("stop", ("start", 2))
    if b"net=netns" in get(f"{CLUSTER}/cluster"):
        an_outage_ends_the_command_first("cut", ("heal",))
finally:
    end_all()
