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
"""The root file system of the machines, and the Debian packages of dfsd."""

import os
import re
import shutil
import subprocess
import tempfile
from pathlib import Path

TOP = Path(__file__).resolve().parents[2]
CACHE = TOP / "target/services"
ROOT = CACHE / "root"
SUITE = "bookworm"
PACKAGES = (
    "systemd systemd-sysv dbus e2fsprogs iproute2 procps openssl curl python3 sqlite3 nginx "
    "php-fpm php-sqlite3 postfix dovecot-imapd haproxy rsync inotify-tools borgbackup restic "
    "postgresql mariadb-server redis-server python3-psycopg2 python3-pymysql python3-redis "
    "python3-lmdb python3-tdb tdb-tools"
)
INSTALL = f"""
printf '#!/bin/sh\\nexit 101\\n' >/usr/sbin/policy-rc.d && chmod 755 /usr/sbin/policy-rc.d
echo 'postfix postfix/main_mailer_type select Local only' | debconf-set-selections
mount -t proc none /proc
DEBIAN_FRONTEND=noninteractive apt-get -qy --no-install-recommends \\
    -o Dpkg::Options::=--force-unsafe-io install {PACKAGES}
apt-get clean
rm /usr/sbin/policy-rc.d
"""
SOURCES = ("Cargo.toml", "LICENSE", "etc", "man")


class Failure(Exception):
    """A check or a command has failed."""


def quietly(*command: str | Path, **env: str) -> None:
    """Runs a command on the host, and shows its output only if it fails."""
    done = subprocess.run(
        command,
        env=os.environ | env,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        check=False,
    )
    if done.returncode:
        raise Failure(f"{command[0]}: exit status {done.returncode}\n{done.stdout[-3000:]}")


def make_root() -> None:
    """Installs Debian into ROOT, unless the cached copy was made in the same way."""
    stamp = CACHE / "root.made"
    if stamp.exists() and stamp.read_text() == SUITE + INSTALL:
        return
    print(f"services: installing Debian into {ROOT}; this takes some minutes", flush=True)
    stamp.unlink(missing_ok=True)
    quietly("rm", "-rf", "--one-file-system", ROOT)
    ROOT.mkdir(parents=True)
    # An interrupted installation must leave no mount and no process.
    private = ("unshare", "--mount", "--pid", "--fork", "--kill-child")
    mirror = os.environ.get("MIRROR", "").split()
    quietly(*private, "debootstrap", "--variant=minbase", SUITE, ROOT, *mirror)
    quietly(*private, "chroot", ROOT, "sh", "-ec", INSTALL, LC_ALL="C")
    stamp.write_text(SUITE + INSTALL)


def pack(tree: Path, programs: Path, package: Path) -> None:
    """Runs etc/debian/build of a disposable source tree on programs that are already built."""
    target = tree / "target"
    target.mkdir()
    (target / "release").symlink_to(programs.resolve())
    # The target "built" would refuse programs for /usr/local.  The machines have a link there.
    makefile = tree / "etc/Makefile"
    makefile.write_text(makefile.read_text().replace("install: built ", "install: "))
    quietly(
        "sh",
        tree / "etc/debian/build",
        CARGO="true",
        CARGO_TARGET_DIR=str(target),
        PROFILE="release",
        DPKG_DEB_COMPRESSOR_TYPE="none",
    )
    shutil.move(next(target.glob("*.deb")), package)


def pack_current(programs: Path, package: Path) -> None:
    with tempfile.TemporaryDirectory() as tree:
        quietly("cp", "-R", *(TOP / name for name in SOURCES), tree)
        pack(Path(tree), programs, package)


def pack_previous(programs: Path, package: Path) -> None:
    """Packs the last release with its own scripts and unit."""
    (commit,) = re.findall(r"(?m)^BEFORE=(\w+)", (TOP / "regress/before").read_text())
    with tempfile.TemporaryDirectory() as tree:
        quietly("git", "-C", TOP, "archive", "-o", f"{tree}/tar", commit, *SOURCES)
        quietly("tar", "-xf", f"{tree}/tar", "-C", tree)
        pack(Path(tree), programs, package)
