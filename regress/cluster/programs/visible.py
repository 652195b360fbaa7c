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

"""visible.py: what regress/conform cannot check of the rule that a change is visible once its call
has returned.  The rule holds between two mounts of one node, and for dfsctl put.  Open files stay
readable without a quorum and without raftd.  Writes keep their order when pages are evicted.
Caches are kept while they are right, and only a file that is changing costs a round trip.

On a busy machine a lease can lapse, and the kernel can evict pages.  A measurement is therefore
repeated until it has reached its count once.  A wrong result is never excused."""

# setup: [ "$(uname -s)" = Linux ] || skip "needs Linux"
# cluster_up 3
# setup: grep -q '^net=netns' "$CLUSTER/cluster" || skip "no network namespaces"
# setup: mount_more 1 "$CLUSTER/n1/second" ""
# setup: mount_more 3 "$CLUSTER/n3/second" ""
# time limit: 6 * LIMIT

import ctypes
import fcntl
import itertools
import mmap
import os
import re
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager

from files import does
from lockers import leader
from nodes import (
    CLUSTER,
    MOUNTS,
    A,
    C,
    check,
    eventually,
    get,
    libc,
    processes,
    put,
    retry,
    same,
)
from restarts import ctl, make_leader, raftd_down

OLD = b"o" * 9000
NEW = b"n" * 4000
# Changes in place begin here, and cross a page boundary.
OFFSET = 3000
PAST_END = 32 << 10
LARGE = 4 << 20
PAGE = mmap.PAGESIZE
RECORDS = 100
# With FALLOC_FL_KEEP_SIZE, which it requires.
PUNCH_HOLE = 0x3
NAMES = (f"name{n}" for n in itertools.count())


def metric(node, pattern):
    """The sum of the node's samples that match."""
    values = re.findall(rf"(?m)^dfsd_{pattern}\S* (\d+)$", does(node, "show", "metrics").decode())
    check(values, "no such metric", pattern)
    return sum(map(int, values))


def cost(count, call, *args):
    before = count()
    call(*args)
    return count() - before


def requests(node, kinds):
    return metric(node, rf'request_seconds_count\S*class="(?:{kinds})"')


def round_trips():
    """Node 3's read barriers that took most of its round trip of 40 ms, or longer."""
    metrics = does(3, "show", "metrics").decode()
    total = re.search(r"(?m)^dfsd_barrier_seconds_count\S* (\d+)", metrics)
    local = re.search(r'(?m)^dfsd_barrier_seconds_bucket\S*le="0.032768"\S* (\d+)', metrics)
    return int(total[1]) - int(local[1])


@contextmanager
def opened(path, flags=os.O_RDONLY):
    fd = os.open(path, flags)
    try:
        yield fd
    finally:
        os.close(fd)


def create(path, data):
    """With an access time in the future, a read does not change the file."""
    put(path, data)
    os.utime(path, (time.time() + 40000, time.time()))


def stat_all(paths):
    for path in paths:
        os.stat(path)


def wait_until_cached(node, paths):
    def is_cached():
        return cost(lambda: requests(node, "getattr|lookup"), stat_all, paths) == 0
    eventually(is_cached, "attributes are not cached", node)


# Each change gets the path of a file that has OLD, and a second link.


def through(flags, call):
    def change(path):
        with opened(path, flags) as fd:
            call(fd)
    return change


def store(fd):
    with mmap.mmap(fd, len(OLD)) as pages:
        pages[OFFSET:OFFSET + len(NEW)] = NEW
        pages.flush()


def punch(fd):
    same(libc.fallocate(fd, PUNCH_HOLE, ctypes.c_long(OFFSET), ctypes.c_long(len(NEW))), 0)


def patched(data):
    return OLD[:OFFSET] + data + OLD[OFFSET + len(data):]


# The change, and the data that it leaves.
CHANGES = {
    "append": (through(os.O_WRONLY | os.O_APPEND, lambda fd: os.write(fd, NEW)), OLD + NEW),
    "overwrite": (through(os.O_WRONLY, lambda fd: os.pwrite(fd, NEW, OFFSET)), patched(NEW)),
    "rewrite": (lambda path: put(path, NEW, os.O_TRUNC), NEW),
    "msync": (through(os.O_RDWR, store), patched(NEW)),
    "shrink": (lambda path: os.truncate(path, 4500), OLD[:4500]),
    "extend": (lambda path: os.truncate(path, 20000), OLD.ljust(20000, b"\0")),
    "fallocate": (through(os.O_WRONLY, lambda fd: os.posix_fallocate(fd, 0, 20000)),
                  OLD.ljust(20000, b"\0")),
    "punch": (through(os.O_WRONLY, punch), patched(bytes(len(NEW)))),
    "utimes": (lambda path: os.utime(path, (1, 1)), OLD),
    "link": (lambda path: os.link(path, f"{path}.new"), OLD),
    "unlink of a link": (lambda path: os.unlink(f"{path}.link"), OLD),
    "rename of a link": (lambda path: os.rename(f"{path}.link", f"{path}.new"), OLD),
}
NAME_CHANGES = {
    "create": lambda path: put(f"{path}.new", b""),
    "mkdir": lambda path: os.mkdir(f"{path}.new"),
    "unlink": lambda path: os.unlink(f"{path}.link"),
    "rename": lambda path: os.rename(f"{path}.link", f"{path}.new"),
}


class Observer:
    """Caches a file and its directory, and keeps open what the look needs."""

    def __init__(self, path, look, stack):
        self.path = path
        if "copy_file_range" in look:
            # Creating it after the change would bring the node up to date.
            self.target = stack.enter_context(opened(f"{path}.copy", os.O_RDWR | os.O_CREAT))
        if look in BY_DESCRIPTOR:
            flags = os.O_DIRECT if "O_DIRECT" in look else os.O_RDONLY
            self.fd = stack.enter_context(opened(path, flags))
        if "load" in look:
            self.pages = stack.enter_context(mmap.mmap(self.fd, len(OLD), prot=mmap.PROT_READ))
            same(self.pages[:], OLD)
        same(get(path), OLD)
        self.names()

    def names(self):
        return sorted(os.listdir(os.path.dirname(self.path)))

    def listed(self):
        entries = list(os.scandir(os.path.dirname(self.path)))
        return next(entry.stat() for entry in entries if entry.path == self.path)

    def size(self):
        return os.fstat(self.fd).st_size

    def reopen(self, look):
        with opened(self.path) as fd:
            return look(fd)

    def copy(self, fd):
        while os.copy_file_range(fd, self.target, PAST_END):
            pass
        return read_all(self.target)

    def send_locked(self):
        fcntl.flock(self.fd, fcntl.LOCK_SH)
        return send(self.fd)

    def send_after_fstat(self):
        self.size()
        return send(self.fd)

    def load_after_fstat(self):
        """The mapping has the old size, so the rest is read."""
        size = self.size()
        return self.pages[:size] + os.pread(self.fd, max(size - len(OLD), 0), len(OLD))


def attributes(stat):
    return stat.st_ino, stat.st_size, stat.st_nlink, stat.st_mtime_ns, stat.st_ctime_ns


def read_all(fd):
    return os.pread(fd, PAST_END, 0)


def send(fd):
    with tempfile.TemporaryFile() as target:
        sent = 0
        while more := os.sendfile(target.fileno(), fd, sent, PAST_END):
            sent += more
        return read_all(target.fileno())


def load(fd):
    with mmap.mmap(fd, 0, prot=mmap.PROT_READ) as pages:
        return pages[:]


# What a look shows, and the look.
BY_PATH = {
    "stat": ("attributes", lambda o: attributes(os.stat(o.path))),
    "ls -l": ("attributes", lambda o: attributes(o.listed())),
    "open, read": ("data", lambda o: o.reopen(read_all)),
    "open, sendfile": ("data", lambda o: o.reopen(send)),
    "open, copy_file_range": ("data", lambda o: o.reopen(o.copy)),
    "open, mmap": ("data", lambda o: o.reopen(load)),
}
BY_DESCRIPTOR = {
    "fstat": ("attributes", lambda o: attributes(os.fstat(o.fd))),
    "lseek to the end": ("size", lambda o: os.lseek(o.fd, 0, os.SEEK_END)),
    "flock, sendfile": ("data", Observer.send_locked),
    "fstat, read": ("data", lambda o: os.pread(o.fd, o.size(), 0)),
    "fstat, sendfile": ("data", Observer.send_after_fstat),
    "fstat, load": ("data", Observer.load_after_fstat),
    "read past the end": ("data", lambda o: read_all(o.fd)),
    "read past the end with O_DIRECT": ("data", lambda o: read_all(o.fd)),
}
LOOKS = {**BY_PATH, **BY_DESCRIPTOR, "opendir": ("names", Observer.names)}
FILE_LOOKS = (*BY_PATH, *BY_DESCRIPTOR)


def pairs(changes, looks):
    """The pairs in which the look can show the change."""
    for change, look in itertools.product(changes, looks):
        make, data = CHANGES[change]
        if {"attributes": True, "size": len(data) != len(OLD), "data": data != OLD}[LOOKS[look][0]]:
            yield change, make, data, look


def all_are_seen(writer, node, reader, table):
    """Makes each change in the mount `writer`, and looks at once through `reader`, on that node."""
    top = next(NAMES)
    paths = [f"{top}/{number}/f" for number in range(len(table))]
    for path in paths:
        os.makedirs(os.path.dirname(f"{writer}/{path}"))
        create(f"{writer}/{path}", OLD)
        os.link(f"{writer}/{path}", f"{writer}/{path}.link")
    wait_until_cached(node, [f"{reader}/{path}" for path in paths])
    stale = []
    for path, (change, make, data, look) in zip(paths, table, strict=True):
        shows, see = LOOKS[look]
        changed = f"{writer}/{path}"
        with ExitStack() as stack:
            observer = Observer(f"{reader}/{path}", look, stack)
            old = {"attributes": attributes(os.stat(observer.path)), "names": observer.names(),
                   "size": len(OLD), "data": OLD}
            make(changed)
            seen = see(observer)
        new = {"attributes": attributes(os.stat(changed)), "size": len(data), "data": data,
               "names": sorted(os.listdir(os.path.dirname(changed)))}
        if seen != new[shows] or seen == old[shows]:
            stale.append(f"{change} seen by {look}")
    print(f"{writer} then {reader}: {len(stale)} of {len(table)} pairs are stale", flush=True)
    check(not stale, *stale)


def between_mounts():
    """The leader and a follower each get half of the table."""
    table = list(pairs(CHANGES, FILE_LOOKS))
    table += [(change, make, OLD, "opendir") for change, make in NAME_CHANGES.items()]
    for node, half in (1, table[::2]), (3, table[1::2]):
        all_are_seen(MOUNTS[node - 1], node, f"{CLUSTER}/n{node}/second", half)


def after_dfsctl_put(node):
    """The command stores a new file, which an old descriptor does not reach."""
    mount = MOUNTS[node - 1]

    def replace(path, suffix=""):
        does(node, "put", path.removeprefix(mount) + suffix, data=OLD + NEW)

    table = [("put", replace, OLD + NEW, look) for look in BY_PATH]
    table.append(("put of a new name", lambda path: replace(path, ".new"), OLD, "opendir"))
    all_are_seen(mount, node, f"{CLUSTER}/n{node}/second", table)


def copies_after_open():
    """regress/conform makes these two calls only after an fstat."""
    all_are_seen(A, 3, C, list(pairs(CHANGES, ("open, sendfile", "open, copy_file_range"))))


@contextmanager
def cut_off(node):
    ctl("cut", node)
    try:
        yield
    finally:
        ctl("heal")


def open_files_outlast(outage, node):
    here, other = MOUNTS[node - 1], MOUNTS[node % 3]
    top = next(NAMES)
    os.mkdir(f"{other}/{top}")
    names = ["changed", "unchanged"]
    for name in names:
        create(f"{other}/{top}/{name}", OLD)
    with ExitStack() as stack:
        observers = [Observer(f"{here}/{top}/{name}", "fstat", stack) for name in names]
        directory = stack.enter_context(opened(f"{here}/{top}"))

        def are_readable():
            for observer in observers:
                same(read_all(observer.fd), OLD)
                same(observer.size(), len(OLD))

        def is_listed():
            same(sorted(os.listdir(directory)), names)

        wait_until_cached(node, [observer.path for observer in observers])
        are_readable()
        is_listed()
        with ThreadPoolExecutor() as pool, outage(node):
            are_readable()
            # This returns only after the node's lease has ended.
            put(f"{other}/{top}/changed", NEW, os.O_APPEND)
            are_readable()
            listing = pool.submit(is_listed)
            # A listing needs no quorum, but may wait for the next raftd.
            if outage is cut_off:
                listing.result()
        listing.result()
        ctl("wait", 1, 2, 3)
        # A change shows that the node has a quorum again.
        os.mkdir(f"{here}/{next(NAMES)}")
        same(observers[0].size(), len(OLD + NEW))
        same(read_all(observers[0].fd), OLD + NEW)
    looks = "stat", "open, sendfile", "fstat, read", "read past the end"
    all_are_seen(other, node, here, list(pairs(("append", "overwrite"), looks)))


def read_by_pages(fd, data):
    pages = [os.pread(fd, 4096, offset) for offset in range(0, len(data), 4096)]
    check(b"".join(pages) == data, "wrong data")


def reads_after(name, change, is_open):
    """Node 3 caches a large file, and reads it again after the change, through a new descriptor.
    `change` gets the file's name and data, and returns the new data.  Returns the READ requests of
    that pass, their bytes, and the requests of one more pass."""
    wait_until_cached(3, [f"{C}/{name}"])
    with ExitStack() as stack:
        data = get(f"{C}/{name}")
        if is_open:
            stack.enter_context(opened(f"{C}/{name}"))
        data = change(name, data)
        before = metric(3, "mount_read_bytes_total")
        fd = stack.enter_context(opened(f"{C}/{name}"))
        first = cost(lambda: requests(3, "read"), read_by_pages, fd, data)
        size = metric(3, "mount_read_bytes_total") - before
        second = cost(lambda: requests(3, "read"), read_by_pages, fd, data)
    print(f"{change.__name__}: {first} reads of {size} bytes, then {second}", flush=True)
    return first, size, second


def change_byte(path, data):
    middle = len(data) // 2
    byte = bytes([data[middle] ^ 1])
    with opened(path, os.O_WRONLY) as fd:
        os.pwrite(fd, byte, middle)
    return data[:middle] + byte + data[middle + 1:]


def remote_byte(name, data):
    return change_byte(f"{A}/{name}", data)


def local_byte(name, data):
    return change_byte(f"{C}/{name}", data)


def remote_access_time(name, data):
    os.utime(f"{A}/{name}", ns=(time.time_ns() + 10**13, os.stat(f"{A}/{name}").st_mtime_ns))
    return data


def remote_overwrite(name, data):
    put(f"{A}/{name}", data[::-1])
    return data[::-1]


def cache_is_kept(name, change, bytes_max, is_open):
    def is_kept():
        first, size, second = reads_after(name, change, is_open)
        # Without readahead, each of the 1024 pages takes a request.
        return first <= 64 and size <= bytes_max and second == 0
    retry(is_kept, f"page cache after {change.__name__}")


def caches_are_kept():
    limits = {remote_overwrite: LARGE, remote_access_time: 0,
              remote_byte: LARGE // 16, local_byte: LARGE // 16}
    cases = [(next(NAMES), change, bytes_max, is_open)
             for change, bytes_max in limits.items() for is_open in (False, True)]
    for name, *_ in cases:
        create(f"{A}/{name}", os.urandom(LARGE))
    for case in cases:
        cache_is_kept(*case)


def writes_keep_their_order(reader, header_page):
    """Node 1 syncs a record, and then the header, which counts it.  The reader has the record's old
    page, but keeps evicting that of the header, which regress/conform cannot do."""
    name, header = next(NAMES), header_page * PAGE
    create(f"{A}/{name}", bytes(2 * RECORDS * PAGE))

    def write_records():
        with opened(f"{A}/{name}", os.O_WRONLY) as fd:
            for number in range(1, RECORDS + 1):
                for offset in number * PAGE, header:
                    os.pwrite(fd, bytes([number]), offset)
                    os.fsync(fd)
        return True

    def read_records(fd):
        count = 0
        while count < RECORDS:
            os.posix_fadvise(fd, header, PAGE, os.POSIX_FADV_DONTNEED)
            count = os.pread(fd, 1, header)[0]
            if count:
                same(os.pread(fd, 1, count * PAGE)[0], count, "the last counted record", reader)
            os.pread(fd, 1, (count + 1) * PAGE)
        return True

    with opened(f"{reader}/{name}") as fd:
        # Readahead from the header would also refresh the records.
        os.posix_fadvise(fd, 0, 0, os.POSIX_FADV_RANDOM)
        processes(2, lambda is_writer: write_records() if is_writer else read_records(fd))


def only_changing_files_cost():
    top = next(NAMES)
    os.mkdir(f"{A}/{top}")
    for number in range(100):
        create(f"{A}/{top}/{number}", OLD)
    changing = range(0, 100, 10)
    neighbours = [f"{C}/{top}/{number}" for number in range(100) if number not in changing]
    wait_until_cached(3, [f"{C}/{top}/{number}" for number in range(100)])

    def costs(what, want, call, *args):
        trips = []
        for _ in range(4):
            for number in changing:
                put(f"{A}/{top}/{number}", os.urandom(100))
            trips.append(cost(round_trips, call, *args))
        print(f"{what}: {trips} round trips", flush=True)
        return set(trips) == {want} and leader() != 3

    for what, *measurement in (
            ("stat of the neighbours", 0, stat_all, neighbours),
            ("open of a changing file", 1, lambda: os.close(os.open(f"{C}/{top}/0", os.O_RDONLY)))):
        retry(lambda what=what, rest=measurement: costs(what, *rest), what)


def rewrites_show_no_zeros():
    """Linux pads a READ beyond a new end with zeros if it meets an invalidation."""
    name = next(NAMES)
    versions = itertools.cycle((b"l" * 3000, b"s" * 100))

    def rewrite(times):
        for data in itertools.islice(versions, times):
            put(f"{A}/{name}", data, os.O_TRUNC)

    # dfsd can tell that a file keeps being rewritten only after the second truncation.
    for _ in range(4):
        rewrite(1)
        get(f"{C}/{name}")
    with ThreadPoolExecutor(1) as pool:
        writer, reads = pool.submit(rewrite, 300), 0
        while not writer.done():
            same(get(f"{C}/{name}").count(0), 0, "zeros")
            reads += 1
        writer.result()
    check(reads, "nothing was read")


def sendfile_follows_growth():
    """It never asks for the size."""
    name = next(NAMES)
    put(f"{A}/{name}", OLD)
    with opened(f"{C}/{name}") as reader, opened(os.devnull, os.O_WRONLY) as sink:
        same(os.sendfile(sink, reader, 0, PAST_END), len(OLD))
        with opened(f"{A}/{name}", os.O_WRONLY | os.O_APPEND) as writer:
            os.write(writer, NEW)
        eventually(lambda: os.sendfile(sink, reader, 0, PAST_END) == len(OLD + NEW))


make_leader(1)
rewrites_show_no_zeros()
sendfile_follows_growth()
between_mounts()
after_dfsctl_put(1)
after_dfsctl_put(3)
caches_are_kept()
for outage, node in itertools.product((cut_off, raftd_down), (3, 1)):
    make_leader(1)
    open_files_outlast(outage, node)

ctl("far", 40, 3)
ctl("wait", 1, 2, 3)
make_leader(1)
copies_after_open()
for reader, header_page in itertools.product((C, f"{CLUSTER}/n1/second"), (0, RECORDS + 50)):
    writes_keep_their_order(reader, header_page)
only_changing_files_cost()
