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

"""archives.py: compressed archives and the forms of other programs, run by nodes.py."""

import base64
import bz2
import gzip
import lzma
import os
import random
import shutil
import struct
import subprocess
from tarfile import AREGTYPE, CHRTYPE, DIRTYPE, GNU_FORMAT, LNKTYPE, SYMTYPE, TarInfo

import trees
from files import attempt, command, does, refuses
from nodes import CLUSTER, A, check, get, same
from tars import member, patched, tar

T = f"{A}/t"
rng = random.Random(1)

def imports(archive, *options, omission=None):
    """import -n and import agree.  The tree is then in T."""
    shutil.rmtree(T, ignore_errors=True)
    for words in (["-n"], ["/t"]):
        done = attempt(1, "import", *options, *words, data=archive)
        same(done.returncode, 2 if omission else 0, (words, done.stderr))
        check(omission.encode() in done.stderr if omission else not done.stderr, done.stderr)

def rejects(message, archive):
    for words in (["-n"], ["/new"]):
        refuses(1, message, 1, "import", *words, data=archive)
    same([name for name in os.listdir(A) if name != "t"], [], message)

def through(*words):
    return lambda data: subprocess.run(words, input=data, capture_output=True, check=True).stdout

print("compression")
DATA = rng.randbytes(20000) + b"text " * 9000
PLAIN = tar(member("f", data=DATA))
COMPRESSORS = [("gzip", gzip.compress), ("bzip2", bz2.compress), ("xz", lambda data: lzma.compress(data, preset=0))]
if shutil.which("zstd"):
    COMPRESSORS += [("zstd", through("zstd")), ("zstd", through("pzstd", "-q"))]
    rejects("zstd: needs a window of more than 128 MiB", through("zstd", "--long=28")(PLAIN))
else:
    print("zstd is not installed")
for name, compress in COMPRESSORS:
    whole = compress(PLAIN)
    for archive in (whole, compress(PLAIN[:700]) + bytes(4) + compress(b"") + compress(PLAIN[700:]) + bytes(999)):
        imports(archive)
        same(get(f"{T}/f"), DATA, name)
    for size in (len(whole) // 2, len(whole) - 1):
        rejects(f"{name}: cut short after {size} bytes", whole[:size])
    rejects(f"{name}: data after its end at byte {len(whole)}", whole + b"junk")
    # The first is within incompressible data, so that only the last checksum can tell.
    for at in (9000, len(whole) - 3):
        rejects(f"archive: {name}: ", whole[:at] + bytes([whole[at] ^ 1]) + whole[at + 1:])
alone = lzma.compress(PLAIN, lzma.FORMAT_ALONE, preset=0)
filters = [{"id": lzma.FILTER_DELTA}, {"id": lzma.FILTER_X86}, {"id": lzma.FILTER_LZMA2, "preset": 0}]
for archive in (alone, alone + bytes(9), lzma.compress(PLAIN, check=lzma.CHECK_SHA256, filters=filters)):
    imports(archive)
    same(get(f"{T}/f"), DATA)
rejects("lzma: cut short", alone[:-9])
rejects("lzma: data after its end", alone + b"junk")
rejects("lzma: needs a window of more than 128 MiB", alone[:1] + struct.pack("<I", 1 << 30) + alone[5:])
rejects("compressed with lz4: decompress it to a file first", b"\x04\x22\x4d\x18" + PLAIN)
imports(tar(member("BZh91AY")))

print("the end of an archive")
F, G = member("f", data=b"1"), member("g", data=b"2")
# An old tar fills its last record with what the previous one has left in the buffer.
stale = tar(*(member(str(n), data=b"x") for n in range(11)))
for archive in (tar(), F + bytes(512), F + bytes(1023) + b"x", tar(F).ljust(10240, b"x"), stale + stale[len(stale) - 10240:10240]):
    imports(archive)
imports(tar(F) + b"signature", omission="9 bytes after the end of the archive were ignored")
rejects("damaged or concatenated", tar(F) + bytes(512) + b"data" * 9216 + tar())
# pixz appends an index of the members.
INDEX = struct.pack("<Q2sQxQ", 0xDBAE14D62E324CA6, b"f", 0, 10240)
for archive in tar(F), does(1, "export", "/t"):
    imports(lzma.compress(archive + INDEX, preset=0))
    rejects("damaged or concatenated", 2 * (archive + INDEX))
    rejects("damaged or concatenated", archive + INDEX[:8] + b"x" * 2 * len(archive))
    rejects("cut short", archive + INDEX[:-1])
rejects("no end marker", F)
imports(F + G[:513], "-f", omission="no end marker")
same(get(f"{T}/g"), b"2")
imports(gzip.compress(F), omission="no end marker")
refuses(1, "cut short", 1, "import", "-fn", data=F + G[:512])

print("headers")
solaris = patched(member("x" * 200), 156, b"X")
imports(tar(
    member("", DIRTYPE, mode=0o711),
    member("old/", AREGTYPE, size=512), F,
    member("/absolute/f", data=b"3"), member("absolute/g", LNKTYPE, linkname="/absolute/f", size=1),
    patched(member("\xe4", format=GNU_FORMAT), 0, b"", is_signed=True),
    solaris,
    member("././@LongLink", b"L", b"first\0"), member("././@LongLink", b"L", b"second\0\0"), G,
    member("label", b"V", b"text"), member("dump", b"D", b"Yf\0\0"),
    member("early", mtime=-5, format=GNU_FORMAT),
    member("device", CHRTYPE, pax_headers={"SCHILY.devmajor": "240", "SCHILY.devminor": "70000"}),
))
same(sorted(os.listdir(T)), ["absolute", "device", "dump", "early", "f", "old", "second", "x" * 200, "\xe4"])
same((os.stat(T).st_mode, os.stat(f"{T}/early").st_mtime, get(f"{T}/absolute/g")), (0o40711, -5, b"3"))
same(os.stat(f"{T}/device").st_rdev, os.makedev(240, 70000))

print("attributes")
imports(tar(
    TarInfo.create_pax_global_header({"SCHILY.xattr.user.all": "1"}),
    member("f", pax_headers={
        "RHT.security.selinux": "u:r:t:s0",
        "LIBARCHIVE.xattr.user.a%3Db": base64.b64encode(b"\0\xff").decode().rstrip("="),
        "SCHILY.acl.access": "user::rwx,group::r--,other::---,user:x:r-x:7,group:y:rw-:8",
    }),
))
same({key: os.getxattr(f"{T}/f", key) for key in os.listxattr(f"{T}/f")},
     {"user.all": b"1", "user.a=b": b"\0\xff", "security.selinux": b"u:r:t:s0", trees.ACCESS: trees.acl(7, 8)})
unknown = {"SCHILY.acl.access": "user::rw-,user:no one:---,group::r--,mask::r--,other::r--"}
for omission, first, expected in (
    ("out of range became 65534", member("f", uid=(1 << 32) - 1, mode=0o6755), (0o102755, 65534)),
    ("unknown users", member("f", pax_headers=unknown), (0o100600, 0)),
    ("file flags", member("f", pax_headers={"SCHILY.fflags": "uchg"}), (0o100644, 0)),
    ("NFSv4", member("f", pax_headers={"SCHILY.acl.ace": "owner@:rw::allow"}), (0o100644, 0)),
    ("Solaris ACLs", member("f", b"A", b"1000000\0") + F, (0o100644, 0)),
    ("invalid times", member("f", pax_headers={"mtime": "soon"}), (0o100644, 0)),
    ("unknown types", member("f", b"Z", b"1"), (0o100644, 0)),
    ("hard links repeat", F + member("l", LNKTYPE, b"1", linkname="f"), (0o100644, 0)),
    ("cannot have", member("f", SYMTYPE, linkname="g", pax_headers={"SCHILY.xattr.user.a": "1"}), None),
):
    imports(tar(first, G), omission=omission)
    found = os.lstat(f"{T}/f")
    same(((found.st_mode, found.st_uid), get(f"{T}/g")), (expected or (found.st_mode, 0), b"2"), omission)

print("random headers")
sparse = {"GNU.sparse.major": "1", "GNU.sparse.minor": "0", "GNU.sparse.realsize": "9000"}
SAMPLES = (F, solaris, member("y" * 200, format=GNU_FORMAT), member("l", LNKTYPE, linkname="g"),
           member("s", data=b"1\n8192\n1\n".ljust(513, b"\0"), pax_headers=sparse))
for _ in range(int(os.environ.get("ROUNDS", "100"))):
    sample = rng.choice(SAMPLES)
    for _ in range(rng.randint(1, 3)):
        offset = rng.choice([0, 100, 108, 124, 134, 136, 156, 156, 157, 257, 345, 386, 482, rng.randrange(len(sample) - 12)])
        sample = patched(sample, offset, bytes(rng.choices(b"\0\x80\xff 0123579/.\nSDLKgx", k=rng.choice([1, 1, 12]))))
    done = attempt(1, "import", "-n", data=tar(G, sample, F))
    check(done.returncode in (0, 1, 2) and done.stderr.count(b"\n") == (done.returncode > 0), (sample, done))

print("import -n needs neither a cluster nor root")
does(1, "snapshot", "take", "old")
os.unlink(f"{T}/f")
increment = gzip.compress(does(1, "export", "-i", "old", "/t"))
# The directories above the program may be private.
with open(command(1)[0], "rb") as file:
    output = subprocess.check_output([f"/proc/self/fd/{file.fileno()}", "-s", f"{CLUSTER}/none", "import", "-in"],
                                     input=increment, user=65534, pass_fds=[file.fileno()])
summary = dict(line.split() for line in output.decode().splitlines())
same([summary[key] for key in ("archive", "compression", "path", "base", "removed", "members", "bytes")],
     ["increment", "gzip", "/t", "old", "1", "1", "0"])
same(len(summary["identity"]), 32)
refuses(1, "is not an increment", 1, "import", "-in", data=PLAIN)
shutil.rmtree(T)
