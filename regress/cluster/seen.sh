#!/bin/sh
#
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

# seen.sh: what one node has done, the next one sees, while others change
# attributes, bytes and names all the time, so that the kernel never has peace:
# no record is lost, no old size read, no directory changed that has been
# replaced.  With a strict mount as well.  What a kernel is told counts on threads
# that run within a tenth of a second (fused/src/state/kernel_cache.rs).  Runs alone.
#
#	ROUNDS=number	how often each does it (15)

. "$(dirname "$0")/../lib.sh"
ROUNDS=${ROUNDS:-15}
export ROUNDS

see() {
	STRICT=$1 python3 -B "$TOP/regress/cluster/nodes.py" $((120 + 4 * ROUNDS)) <<'EOP' || fail "see above"
import fcntl, threading
rounds = int(os.environ["ROUNDS"])
can_share = os.environ["STRICT"] == "no" or not KERNEL or KERNEL >= (6, 6)
if not can_share:
    print("shared mappings on a strict mount: not in this kernel", flush=True)

def until_done(work):
    """Again and again, until everybody else has done his part."""
    while not there(f"{A}/done"):
        work()
    return True

def beside(parts, others):
    """Runs the parts; the others go on as long as one of them does."""
    def work(i):
        if i >= len(parts):
            return until_done(others[i - len(parts)])
        try:
            return parts[i]()
        finally:
            put(f"{A}/part.{i}", b"")
            if all(there(f"{A}/part.{k}") for k in range(len(parts))):
                put(f"{A}/done", b"")
    processes(len(parts) + len(others), work)
    for name in ["done"] + [f"part.{i}" for i in range(len(parts))]:
        os.unlink(f"{A}/{name}")
        for path in at(name):
            eventually(lambda: not there(path), path)

def add(path, i, lock, old):
    """Adds records behind what is there, under a lock; by one descriptor all the
    time, or a new one for each."""
    def work():
        fd = os.open(path, os.O_RDWR) if old else None
        for k in range(rounds):
            if not old:
                fd = os.open(path, os.O_RDWR)
            lock(fd, True)
            size = len(os.pread(fd, 1 << 20, 0)) if k % 2 else os.lseek(fd, 0, os.SEEK_END)
            os.pwrite(fd, b"%02d %05d\n" % (i, k), size)
            os.fsync(fd)
            lock(fd, False)
            if not old:
                os.close(fd)
        return True
    return work

def whole(fd, on):
    fcntl.flock(fd, fcntl.LOCK_EX if on else fcntl.LOCK_UN)

def one_byte(fd, on):
    fcntl.lockf(fd, fcntl.LOCK_EX if on else fcntl.LOCK_UN, 1, 1 << 40)

def has_all(path, head, writers):
    got = sorted(get(path)[head:].splitlines())
    same(got, [b"%02d %05d" % (i, k) for i in range(writers) for k in range(rounds)], path)

# Records under flock(2), while others change the mode.
put(f"{A}/log", b"")
everywhere("log")
mode = lambda path: lambda: os.chmod(path, 0o600 + time.monotonic_ns() % 64)
beside([add(path, i, whole, i % 2) for i, path in enumerate(at("log") * 2)],
       [mode(path) for path in at("log")])
has_all(f"{A}/log", 0, 2 * len(MOUNTS))

# A file that is written anew under the lock, now longer and now shorter, is read
# whole and ends where it ends.
def version(k):
    return b"%05d" % k + b"x" * (k * 7919 % 9000)
put(f"{A}/state", version(0))
everywhere("state")
def rewrite(path, old):
    def work():
        fd = os.open(path, os.O_RDWR)
        for _ in range(rounds):
            if not old:
                os.close(fd)
                fd = os.open(path, os.O_RDWR)
            whole(fd, True)
            data = os.pread(fd, 1 << 20, 0)
            k = int(data[:5])
            check(data == version(k), path, len(data), len(version(k)))
            same(os.lseek(fd, 0, os.SEEK_END), len(data), path)
            os.ftruncate(fd, 0)
            os.pwrite(fd, version(k + 1), 0)
            os.fsync(fd)
            whole(fd, False)
        return True
    return work
beside([rewrite(path, i % 2) for i, path in enumerate(at("state") * 2)],
       [mode(path) for path in at("state")])
same(get(f"{A}/state"), version(rounds * 2 * len(MOUNTS)))

# Who has the lock sees at once what the one before did to everything else: one
# number, kept in a mode, a size, a name, a listing, and the bytes of a file that
# has been open all the time.
os.makedirs(f"{A}/held/list")
put(f"{A}/held/lock", b"")
put(f"{A}/held/bytes", b"%05d" % 0)
put(f"{A}/held/name.0", b"")
os.chmod(f"{A}/held/name.0", 0o600)
everywhere("held", "name.0")
def count(mount):
    def work():
        dir = f"{mount}/held"
        lock, data = (os.open(f"{dir}/{name}", os.O_RDWR) for name in ("lock", "bytes"))
        for _ in range(rounds):
            fcntl.flock(lock, fcntl.LOCK_EX)
            k = int(os.pread(data, 5, 0))
            st = os.stat(f"{dir}/name.{k}")
            same((st.st_mode & 0o777, st.st_size), (0o600 + k % 64, k), mount, k)
            same(len(os.listdir(f"{dir}/list")), k, mount)
            check(not there(f"{dir}/name.{k - 1}"), mount, k)
            os.rename(f"{dir}/name.{k}", f"{dir}/name.{k + 1}")
            os.chmod(f"{dir}/name.{k + 1}", 0o600 + (k + 1) % 64)
            os.truncate(f"{dir}/name.{k + 1}", k + 1)
            os.mkdir(f"{dir}/list/{k}")
            os.pwrite(data, b"%05d" % (k + 1), 0)
            os.fsync(data)
            fcntl.flock(lock, fcntl.LOCK_UN)
        return True
    return work
beside([count(mount) for mount in MOUNTS], [mode(path) for path in at("held", "bytes")])
same(get(f"{A}/held/bytes"), b"%05d" % (rounds * len(MOUNTS)))

# An unlock or a downgrade follows the large writes to another file, even those that
# raftd has only queued.
put(f"{A}/turn", b"")
put(f"{A}/large", b"")
everywhere("large")
LARGE = 24 << 20
def refill(mount):
    def work():
        lock, data = (os.open(f"{mount}/{name}", os.O_RDWR) for name in ("turn", "large"))
        for _ in range(3):
            whole(lock, True)
            check(os.fstat(data).st_size in (0, LARGE), mount, os.fstat(data).st_size)
            os.ftruncate(data, 0)
            same(os.pwrite(data, bytes(LARGE), 0), LARGE)
            whole(lock, False)
        os.close(data)
        return True
    return work
beside([refill(mount) for mount in MOUNTS], [])
mine, theirs = (os.open(f"{mount}/turn", os.O_RDWR) for mount in (B, A))
one_byte(mine, True)
large = os.open(f"{B}/large", os.O_RDWR)
def downgrade():
    os.pwrite(large, bytes(LARGE), LARGE)
    fcntl.lockf(mine, fcntl.LOCK_SH, 1, 1 << 40)
data = os.open(f"{A}/large", os.O_RDONLY)
writer = threading.Thread(target=downgrade)
writer.start()
fcntl.lockf(theirs, fcntl.LOCK_SH, 1, 1 << 40)
same(os.fstat(data).st_size, 2 * LARGE)
writer.join()
for fd in (mine, theirs, large, data):
    os.close(fd)
os.unlink(f"{A}/large")

# Under a lock of one byte, while others write and read what is before.
head = 10_000
put(f"{A}/table", bytes(head))
everywhere("table")
fds = [os.open(path, os.O_RDWR) for path in at("table")]
def in_place(fd):
    def work():
        os.pwrite(fd, b"%019d" % time.monotonic_ns(), time.monotonic_ns() % (head - 20))
        os.fsync(fd)
    return work
beside([add(path, i, one_byte, True) for i, path in enumerate(at("table"))],
       [in_place(fd) for fd in fds] + [lambda fd=fd: os.pread(fd, head, 0) for fd in fds])
has_all(f"{A}/table", head, len(MOUNTS))

# What one has synced, who opens afterwards sees: bytes, size, and by a mapping.
put(f"{A}/grows", b"")
everywhere("grows")
synced = mmap.mmap(-1, 8)
def grow():
    fd = os.open(f"{B}/grows", os.O_WRONLY)
    for k in range(20 * rounds):
        os.pwrite(fd, b"%063d\n" % k, 64 * k)
        os.fsync(fd)
        synced[:] = (64 * (k + 1)).to_bytes(8, "little")
    return True
def look(mount):
    def work():
        size = int.from_bytes(synced[:], "little")
        fd = os.open(f"{mount}/grows", os.O_RDONLY)
        if size:
            want = b"%063d\n" % (size // 64 - 1)
            same(os.pread(fd, 64, size - 64), want, mount, size)
            check(os.lseek(fd, 0, os.SEEK_END) >= size, mount, size)
            kind = mmap.MAP_SHARED if can_share else mmap.MAP_PRIVATE
            with mmap.mmap(fd, os.fstat(fd).st_size, kind, prot=mmap.PROT_READ) as m:
                same(m[size - 64:size], want, mount, size)
        os.close(fd)
    return work
beside([grow], [look(mount) for mount in MOUNTS])

# A lock that waits until old pages of another file have gone is given, though that
# file goes itself meanwhile, and the kernel forgets it.
def lock_once():
    fd = os.open(f"{A}/log", os.O_RDWR)
    one_byte(fd, True)
    os.close(fd)
    return True
for k in range(10):
    put(f"{B}/goes.{k}", bytes(32768))
    eventually(lambda: there(f"{A}/goes.{k}"))
    old = os.open(f"{A}/goes.{k}", os.O_RDONLY)
    os.pread(old, 32768, 0)
    writer = os.open(f"{B}/goes.{k}", os.O_RDWR)
    os.pwrite(writer, b"1", 30000)
    new = os.open(f"{A}/goes.{k}", os.O_RDONLY)
    os.pwrite(writer, b"2", 0)
    pid = os.fork()
    if pid == 0:
        os._exit(0 if lock_once() else 1)
    os.unlink(f"{B}/goes.{k}")
    [os.close(fd) for fd in (writer, new, old)]
    same(os.waitpid(pid, 0)[1], 0, k)

# What is written to a mapping stays, and is written back at once, though others
# change the file and locks of it come and go.
put(f"{A}/mapped", bytes(5000))
everywhere("mapped")
old = os.open(f"{A}/mapped", os.O_RDWR)
for k in range(1, 21) if can_share else ():
    put(f"{B}/mapped", bytes([k]))
    new = os.open(f"{A}/mapped", os.O_RDWR)
    for fd in (old, new):
        with mmap.mmap(fd, 5000) as m:
            eventually(lambda: m[0] == k)
            m[4999] = k + fd % 2
            one_byte(old, True)
            one_byte(old, False)
            same(m[4999], k + fd % 2)
            m.flush()
        same(get(f"{B}/mapped")[4999], k + fd % 2)
    os.close(new)

# A program that works in a directory that others move goes on in there; and a
# new one as well.
os.makedirs(f"{A}/work/here")
everywhere("work", "here")
os.chdir(f"{A}/work/here")
os.listdir(".")
os.rename(f"{B}/work", f"{B}/moved")
os.makedirs(f"{B}/work/here/sub")
eventually(lambda: there(f"{A}/work/here/sub"))
os.mkdir("own")
time.sleep(1.1)  # so long a walk by the old name may still be under way
subprocess.run(["mkdir", "sub"], check=True)
check(there(f"{A}/moved/here/own") and there(f"{A}/moved/here/sub"))
os.chdir("/")

# Another tree in the place of one that others know: what is done by the same path
# afterwards is done to the new one.
def tree(path, text):
    os.makedirs(f"{path}/d/e")
    for name in ("read", "unlink", "chmod", "cut", "move", "link", "xattr"):
        put(f"{path}/d/e/{name}", text)
    os.mkdir(f"{path}/d/e/rmdir")
new = ""
CALLS = {
    "open": (lambda e: None, lambda e: True),
    "create": (lambda e: put(f"{e}/{new}", b""), lambda e: there(f"{e}/{new}")),
    "mkdir": (lambda e: os.mkdir(f"{e}/{new}"), lambda e: there(f"{e}/{new}")),
    "symlink": (lambda e: os.symlink("y", f"{e}/{new}"), lambda e: there(f"{e}/{new}")),
    "link": (lambda e: os.link(f"{e}/link", f"{e}/{new}"), lambda e: there(f"{e}/{new}")),
    "unlink": (lambda e: os.unlink(f"{e}/unlink"), lambda e: not there(f"{e}/unlink")),
    "rmdir": (lambda e: os.rmdir(f"{e}/rmdir"), lambda e: not there(f"{e}/rmdir")),
    "rename": (lambda e: os.rename(f"{e}/move", f"{e}/{new}"), lambda e: there(f"{e}/{new}")),
    "chmod": (lambda e: os.chmod(f"{e}/chmod", 0o600), lambda e: os.stat(f"{e}/chmod").st_mode & 0o777 == 0o600),
    "truncate": (lambda e: os.truncate(f"{e}/cut", 0), lambda e: os.stat(f"{e}/cut").st_size == 0),
}
if hasattr(os, "setxattr"):
    CALLS["setxattr"] = (lambda e: os.setxattr(f"{e}/xattr", "user.x", b""), lambda e: os.listxattr(f"{e}/xattr") != [])
tree(f"{A}/cur", b"-1")
everywhere("cur", "d", "e", "rmdir")
for k in range(3 * rounds):
    one, other = MOUNTS[k % 3], MOUNTS[(k + 1 + k // 3 % 2) % 3]
    # One that the old tree had would still be there for some milliseconds.
    name, new = list(CALLS)[k % len(CALLS)], f"x.{k}"
    do, done = CALLS[name]
    here = f"{other}/cur/d/e"
    # Its kernel shall know all of the old one.
    for path, _, names in os.walk(f"{other}/cur"):
        [there(f"{path}/{n}") for n in names]
    get(f"{here}/read")
    # The one before had this name, which stat(2) may show for some milliseconds.
    eventually(lambda: not there(f"{one}/new"))
    tree(f"{one}/new", b"%d" % k)
    os.rename(f"{one}/cur", f"{one}/old.{k}")
    os.rename(f"{one}/new", f"{one}/cur")
    do(here)
    same(get(f"{here}/read"), b"%d" % k, name)
    eventually(lambda: done(f"{one}/cur/d/e"), name, k)

# Of two names that change places each always means something.
if HAVE_RENAMEAT2:
    put(f"{A}/p", b"p")
    put(f"{A}/q", b"q")
    everywhere("q")
    def swap(mount):
        def work():
            renameat2(f"{mount}/p", f"{mount}/q", RENAME_EXCHANGE)
        return work
    def use(mount):
        def work():
            for k in range(5 * rounds):
                check(get(f"{mount}/{'pq'[k % 2]}") in (b"p", b"q"))
            return True
        return work
    beside([use(mount) for mount in MOUNTS * 2], [swap(mount) for mount in MOUNTS])
EOP
}

cluster_up 3
see no
must_trees_equal .
ctl -x down

ctl -n 3 -o "strict yes" -o "ahead no" up || fail "no cluster"
see yes
