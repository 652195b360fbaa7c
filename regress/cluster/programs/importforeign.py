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

"""importforeign.py: dfsctl import takes archives from macOS, and reports or maps the owners whose
names have other IDs here."""

# setup: [ "$(uname -s)" = Linux ] || skip "needs extended attributes"
# cluster_up 1

import grp
import itertools
import os
import pwd
import struct
import tarfile
from pathlib import Path

from advice import advice
from files import attempt, refuses
from nodes import A, check, same
from tars import member, tar

ACCESS = "system.posix_acl_access"
USER = pwd.getpwnam("daemon").pw_uid
GROUP = grp.getgrnam("daemon").gr_gid
NUMBERS = itertools.count()


def imported(archive, *flags, status=0):
    """Returns the file f of the imported tree, and the warnings, which import -n must give too."""
    name = f"tree{next(NUMBERS)}"
    done = attempt(1, "import", *flags, f"/{name}", data=archive)
    same(done.returncode, status, done.stderr)
    checked = attempt(1, "import", "-n", *flags, data=archive)
    same(checked.returncode, status, checked.stderr)
    check(status or checked.stderr == done.stderr, checked.stderr, done.stderr)
    return Path(A, name, "f"), done.stderr.decode()


def with_records(records):
    return member("f", data=b"page", pax_headers=records)


def owner(path):
    return path.stat().st_uid, path.stat().st_gid


def acl(users, group):
    """An ACL that names these users, each with its permissions, and this group."""
    named = [(2, perm, user) for user, perm in sorted(users.items())]
    entries = [(1, 6, -1), *named, (4, 4, -1), (8, 4, group), (16, 6, -1), (32, 0, -1)]
    return struct.pack("<I", 2) + b"".join(struct.pack("<HHi", *entry) for entry in entries)


# What the tar of macOS adds
APPLE = {
    "LIBARCHIVE.xattr.com.apple.provenance": "AQIA",
    "SCHILY.xattr.com.apple.provenance": "\1\2\0",
    "SCHILY.xattr.com.apple.ResourceFork": "x" * 100_000,
    "SCHILY.xattr.com.dropbox.attrs": "1",
    "SCHILY.xattr.user.kept": "1",
    "SCHILY.fflags": "hidden,compressed",
}
file, warnings = imported(tar(member("._f", data=b"\0\5\26\7"), with_records(APPLE)))
same((file.read_bytes(), os.listxattr(file)), (b"page", ["user.kept"]))
check("attributes of macOS were left out (2, first at f)" in warnings, warnings)
# A flag or an ACL that protects a file still counts as a loss.
for loss in ({"SCHILY.fflags": "hidden,uchg"}, {"SCHILY.acl.ace": "everyone@:r::deny"}):
    imported(tar(with_records(APPLE | loss)), status=2)

# Owners, in each place where an archive can name them
IDS = {"uid": 4001, "gid": 4002, "mode": 0o600}
NAMES = {"uname": "daemon", "gname": "daemon"}
for archive in (
    tar(member("f", format=tarfile.USTAR_FORMAT, **IDS, **NAMES)),
    tar(member("f", format=tarfile.GNU_FORMAT, **IDS, **NAMES)),
    tar(member("f", pax_headers=NAMES, uname="root", **IDS)),
    tar(tarfile.TarInfo.create_pax_global_header(NAMES), member("f", **IDS)),
):
    file, warnings = imported(archive)
    same(owner(file), (4001, 4002))
    (listed,) = advice(
        warnings,
        "owners keep the IDs of the archive, which differ here: {}: "
        "use import -m to map them by name",
    )
    check(f"user daemon (4001 in the archive, {USER} here)" in listed, listed)
    check(f"group daemon (4002 in the archive, {GROUP} here)" in listed, listed)
    file, warnings = imported(archive, "-m")
    same((owner(file), warnings), ((USER, GROUP), ""))
same(imported(tar(member("f", uid=USER, gid=GROUP, **NAMES)))[1], "")
check("no names" in imported(tar(member("f", **IDS)), "-m")[1], "-m has silently done nothing")
refuses(1, "usage", 1, "import", "-i", "-m", "/tree0")

# Unknown names keep their IDs, and neither flood nor control the terminal.
strangers = [member(f"f{n}", pax_headers={"uname": f"z{n}" * 5000}) for n in range(100)]
archive = tar(member("f", uname="\x1b[2J\udcff", gname="daemon", **IDS), *strangers)
same(imported(archive)[1].count("user"), 0)
file, warnings = imported(archive, "-m")
same(owner(file), (4001, GROUP))
check("user \\x1b[2J\\xff (4001)" in warnings and warnings.endswith("and more\n"), warnings[:200])
check(len(warnings) < 4000, len(warnings))

# ACLs as GNU tar and bsdtar write them
THERE = acl({4000: 4, 4001: 6}, 4002)
TEXT = "user::rw-,user:no-such:r--{},user:daemon:rw-{},group::r--,group:daemon:r--{},mask::rw-,o::-"
EXACT = {f"SCHILY.xattr.{ACCESS}": THERE.decode(errors="surrogateescape")}
for records in (
    EXACT | {"SCHILY.acl.access": TEXT.format("", "", "")},
    {"SCHILY.acl.access": TEXT.format(":4000", ":4001", ":4002")},
):
    archive = tar(member("f", mode=0o660, pax_headers=records))
    file, warnings = imported(archive)
    same(os.getxattr(file, ACCESS), THERE)
    check("user daemon (4001 in the archive" in warnings, warnings)
    file, warnings = imported(archive, "-m")
    same(os.getxattr(file, ACCESS), acl({4000: 4, USER: 6}, GROUP))
    check("user no-such (4000)" in warnings, warnings)
archive = tar(with_records(EXACT | {"SCHILY.acl.access": "u::rw,u:daemon:r,g::r,m::r,o::-"}))
imported(archive)
check("not mapped" in imported(archive, "-m", status=2)[1], "an ACL was silently left as it is")
# The attribute alone has no names.
archive = tar(with_records(EXACT))
imported(archive)
check("not mapped" in imported(archive, "-m", status=2)[1], "an ACL was silently left as it is")

# An unknown user who keeps the ID of a denied one must not let that one in.
text = f"u::rw,u:no-such:rw:{USER},u:daemon:-:4001,g::r,g:daemon:r:4002,m::rw,o::-"
file, warnings = imported(tar(with_records({"SCHILY.acl.access": text})), "-m", status=2)
same(os.getxattr(file, ACCESS), acl({USER: 0}, GROUP))
check("same ID" in warnings, warnings)
