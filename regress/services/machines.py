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
"""Machines under systemd-nspawn.  The caller has private mount, network and PID namespaces."""

import os
import signal
import subprocess
import time
import uuid
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import TypeVar

from image import ROOT, Failure, quietly

# The time after which a command or a wait is taken to hang.
LIMIT = int(os.environ.get("LIMIT", "180"))
WORK = Path("/run/services")
BRIDGE = "br0"
T = TypeVar("T")
ENVIRONMENT = {"PATH": "/usr/sbin:/usr/bin", "HOME": "/root", "LC_ALL": "C.UTF-8"}


def check(condition: object, message: str) -> None:
    if not condition:
        raise Failure(message)


def wait_until(what: str, condition: Callable[[], T | None]) -> T:
    deadline = time.monotonic() + LIMIT
    while not (result := condition()):
        check(time.monotonic() < deadline, f"{what}: not within {LIMIT} s")
        time.sleep(1)
    return result


def make_network() -> None:
    """Creates a switch without an uplink.  Its own address is for the clients of services."""
    # Otherwise the hardware address would change with the ports.
    quietly("ip", "link", "add", BRIDGE, "up", "address", "02:00:00:00:00:fe", "type", "bridge")
    quietly("ip", "address", "add", "192.0.2.254/24", "dev", BRIDGE)
    quietly("ip", "link", "set", "lo", "up")


def make_disk(point: Path, size: str) -> None:
    """Mounts an empty ext4 in memory.  The kernel frees its loop device with the mount."""
    image = point.with_suffix(".image")
    point.mkdir(parents=True)
    quietly("mkfs.ext4", "-q", "-b", "4096", "-m", "0", image, size)
    quietly("mount", "-o", "loop", image, point)
    (point / "lost+found").rmdir()


class Machine:
    """Debian on an overlay of ROOT, with an ext4 disk for the data directory."""

    def __init__(self, number: int, cgroups: list[Path]) -> None:
        self.name = f"node{number}"
        self.address = f"192.0.2.{number}"
        self.directory = WORK / self.name
        self.root = self.directory / "root"
        self.disk = self.directory / "disk"
        # What the clients on this machine were told.  No fault reaches this directory.
        self.records = self.directory / "records"
        self.cgroups = [cgroup / self.name for cgroup in cgroups]
        self.nspawn: subprocess.Popen[bytes] | None = None
        self.init = 0

        # On tmpfs, the overlay would have no immutable flag.
        changes = self.directory / "changes"
        upper, work = changes / "upper", changes / "work"
        make_disk(changes, "2G")
        make_disk(self.disk, "600M")
        for directory in self.root, self.records, upper, work, *self.cgroups:
            directory.mkdir(parents=True)
        self.records.chmod(0o1777)
        layers = f"lowerdir={ROOT},upperdir={upper},workdir={work}"
        quietly("mount", "-t", "overlay", "-o", layers, "none", self.root)

        self.write("/etc/machine-id", uuid.uuid4().hex + "\n")
        self.write("/etc/hostname", self.name + "\n")
        self.write("/etc/hosts", f"127.0.0.1 localhost example.org\n127.0.1.1 {self.name}\n")
        self.write("/etc/resolv.conf", "")
        self.write(
            "/etc/systemd/network/10-host0.network",
            f"[Match]\nName=host0\n[Network]\nAddress={self.address}/24\nLinkLocalAddressing=no\n",
        )
        self.configure("systemctl enable systemd-networkd")

    def __str__(self) -> str:
        return self.name

    def write(self, path: str, text: str, mode: str = "w") -> None:
        """Writes a local file, before or after the boot."""
        file = self.root / path.lstrip("/")
        file.parent.mkdir(parents=True, exist_ok=True)
        with file.open(mode) as stream:
            stream.write(text)

    def configure(self, script: str) -> None:
        """Runs a script before the first boot."""
        quietly("chroot", self.root, "sh", "-ec", script, **ENVIRONMENT)

    def command(self, script: str) -> list[str]:
        """Returns the command on the host that runs a script in the machine."""
        enter = ["nsenter", f"--target={self.init}", "-m", "-u", "-i", "-n", "-p", "-r", "-w"]
        return [*enter, "sh", "-ec", script]

    def attempt(self, script: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
        try:
            return subprocess.run(
                self.command(script),
                input=stdin,
                env=ENVIRONMENT,
                capture_output=True,
                text=True,
                timeout=LIMIT,
                check=False,
            )
        except subprocess.TimeoutExpired:
            raise Failure(f"{self}: {script}: hangs") from None

    def succeeds(self, script: str) -> bool:
        return self.attempt(script).returncode == 0

    def run(self, script: str, stdin: str = "") -> str:
        done = self.attempt(script, stdin)
        output = done.stdout + done.stderr
        check(done.returncode == 0, f"{self}: {script}: exit status {done.returncode}\n{output}")
        return done.stdout

    def wait_for(self, script: str) -> None:
        wait_until(f"{self}: {script}", lambda: self.succeeds(script))

    def boot(self) -> None:
        """Returns when systemd answers, which is before it has started the services."""
        join = "".join(f"echo $$ >'{cgroup}/cgroup.procs' && " for cgroup in self.cgroups)
        command = [
            *("sh", "-c", join + 'exec "$@"', "sh", "systemd-nspawn", "--boot", "--quiet"),
            *("--register=no", "--keep-unit", "--link-journal=no", "--console=read-only"),
            *("--resolv-conf=off", "--timezone=off", "--bind=/dev/fuse"),
            "--system-call-filter=landlock_create_ruleset landlock_add_rule landlock_restrict_self",
            f"--machine={self.name}",
            f"--directory={self.root}",
            f"--network-bridge={BRIDGE}",
            f"--bind={self.disk}:/var/db/dfsd",
            f"--bind={self.records}:/records",
            f"--bind-ro={WORK}/given:/given",
        ]
        with (self.directory / "console").open("a") as console:
            self.nspawn = subprocess.Popen(
                command,
                stdin=subprocess.DEVNULL,
                stdout=console,
                stderr=console,
                start_new_session=True,
            )
        wait_until(f"{self}: the start of systemd", self.find_init)
        self.wait_for("systemctl show --property Version")

    def find_init(self) -> bool:
        assert self.nspawn
        if self.nspawn.poll() is not None:
            raise Failure(f"{self}: {(self.directory / 'console').read_text()[-2000:]}")
        found = subprocess.run(
            ["pgrep", "-xP", str(self.nspawn.pid), "systemd"], capture_output=True, check=False
        )
        self.init = int(found.stdout or 0)
        return self.init != 0

    def end(self, how: int) -> None:
        os.kill(self.init, how)
        self.wait_for_end()

    def wait_for_end(self) -> None:
        nspawn = self.nspawn
        assert nspawn
        wait_until(f"{self}: the end of the machine", lambda: nspawn.poll() is not None)
        self.nspawn = None
        link = ["ip", "link", "show", f"vb-{self}"]
        wait_until(
            f"{self}: the removal of its interface",
            lambda: subprocess.run(link, capture_output=True, check=False).returncode,
        )

    def shut_down(self) -> None:
        self.end(signal.SIGRTMIN + 4)

    def kill(self) -> None:
        """Ends all processes at once.  Unlike a power cut, this keeps unflushed writes."""
        self.end(signal.SIGKILL)

    @contextmanager
    def cut_off(self) -> Iterator[None]:
        quietly("ip", "link", "set", f"vb-{self}", "nomaster")
        try:
            yield
        finally:
            quietly("ip", "link", "set", f"vb-{self}", "master", BRIDGE)

    @contextmanager
    def deaf(self) -> Iterator[None]:
        """The machine can send, but receives nothing."""
        try:
            quietly("tc", "qdisc", "add", "dev", f"vb-{self}", "root", "pfifo", "limit", "0")
            yield
        finally:
            quietly("tc", "qdisc", "del", "dev", f"vb-{self}", "root")

    @contextmanager
    def mute(self) -> Iterator[None]:
        """The machine receives, but what it sends is lost."""
        try:
            self.run("tc qdisc add dev host0 root pfifo limit 0")
            yield
        finally:
            self.run("tc qdisc del dev host0 root")

    @contextmanager
    def frozen_disk(self) -> Iterator[None]:
        try:
            quietly("fsfreeze", "--freeze", self.disk)
            yield
        finally:
            quietly("fsfreeze", "--unfreeze", self.disk)

    @contextmanager
    def paused_dfsd(self) -> Iterator[None]:
        try:
            self.run("systemctl kill --signal=STOP dfsd")
            yield
        finally:
            self.run("systemctl kill --signal=CONT dfsd")

    @contextmanager
    def paused_raftd(self) -> Iterator[None]:
        pid = int(self.run("pgrep -ox raftd"))
        try:
            self.run(f"kill -STOP {pid}")
            yield
        finally:
            self.attempt(f"kill -CONT {pid}")

    @contextmanager
    def killed_dfsd(self) -> Iterator[None]:
        """Kills all processes of dfsd, none of which may see another end.  systemd restarts it."""
        self.run("systemctl kill --signal=STOP dfsd && systemctl kill --signal=KILL dfsd")
        yield

    @contextmanager
    def rebooting(self) -> Iterator[None]:
        """The machine shuts down, and boots after the block."""
        # The shutdown may kill this command.
        self.attempt("systemctl reboot")
        self.wait_for_end()
        yield
        self.boot()

    @contextmanager
    def frozen(self) -> Iterator[None]:
        """Stops all processes, as the pause of a virtual machine does.  The clock runs on."""
        files = [cgroup / "cgroup.freeze" for cgroup in self.cgroups]
        switches = [file for file in files if file.exists()]
        check(switches, "cannot freeze a machine without cgroup2")
        try:
            switches[0].write_text("1")
            yield
        finally:
            switches[0].write_text("0")

    @contextmanager
    def killed(self) -> Iterator[None]:
        self.kill()
        yield
        self.boot()

    def journal(self, *options: str) -> str:
        """Returns the journal of all boots, even if the machine is off."""
        command = ["journalctl", "-q", "--directory", f"{self.root}/var/log/journal", *options]
        done = subprocess.run(command, capture_output=True, errors="replace", check=True)
        return done.stdout


def on_all(machines: list[Machine], action: Callable[[Machine], object]) -> None:
    with ThreadPoolExecutor() as pool:
        list(pool.map(action, machines))
