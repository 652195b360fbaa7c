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

"""calls.py: processes that make the system calls of the model, one at a time and on request."""

import contextlib
import ctypes
import errno
import fcntl
import mmap
import multiprocessing
import os
import resource
import signal
import struct

import uring
from durability.layout import SLOT_SIZE
from nodes import LIMIT, check, libc, report

IO_SETUP, IO_SUBMIT, IO_GETEVENTS = {"x86_64": (206, 209, 208)}.get(os.uname().machine, (0, 2, 4))
IOCB_CMD_PWRITE = 1
MS_SYNC = 4
# More than the size of any file of the model.
WHOLE_FILE = 1 << 19


def checked(result):
    if result == -1:
        raise OSError(ctypes.get_errno(), "")
    return result


def syscall(*args):
    return checked(libc.syscall(*map(ctypes.c_long, args)))


class Calls:
    """The calls on one descriptor and its mapping.  The methods by_* are the paths of a write."""

    def __init__(self):
        self.fd = self.mapping = self.source = None
        self.aio_context = ctypes.c_ulong()

    def open(self, path, flags):
        self.fd = os.open(path, flags)
        self.source = f"{os.path.dirname(path)}/source"

    def mmap(self, size):
        """Python's mmap would duplicate the descriptor."""
        libc.mmap.restype = ctypes.c_long
        protection = mmap.PROT_READ | mmap.PROT_WRITE
        address = checked(libc.mmap(None, ctypes.c_size_t(size), protection, mmap.MAP_SHARED,
                                    self.fd, ctypes.c_long(0)))
        self.mapping = (ctypes.c_char * size).from_address(address)

    def close(self):
        if self.mapping:
            checked(libc.munmap(self.mapping, ctypes.c_size_t(len(self.mapping))))
        self.mapping = None
        os.close(self.fd)

    def exit(self):
        os._exit(0)

    def fsync(self):
        os.fsync(self.fd)

    def fdatasync(self):
        os.fdatasync(self.fd)

    def msync(self):
        checked(libc.msync(self.mapping, ctypes.c_size_t(len(self.mapping)), MS_SYNC))

    def lock(self, byte_range, patience):
        """Takes a write lock, by flock if there is no range.  EINTR ends the wait after `patience` seconds."""
        signal.setitimer(signal.ITIMER_REAL, patience, patience)
        try:
            if byte_range:
                request = struct.pack("hhqqi4x", fcntl.F_WRLCK, os.SEEK_SET, *byte_range, 0)
                checked(libc.fcntl(self.fd, fcntl.F_SETLKW, request))
            else:
                checked(libc.flock(self.fd, fcntl.LOCK_EX))
        finally:
            signal.setitimer(signal.ITIMER_REAL, 0)

    def unlock(self, byte_range):
        if byte_range:
            fcntl.lockf(self.fd, fcntl.LOCK_UN, byte_range[1], byte_range[0])
        else:
            fcntl.flock(self.fd, fcntl.LOCK_UN)

    def write(self, path, data, offset):
        if getattr(self, f"by_{path}")(data, offset) != len(data):
            raise OSError(errno.EIO, "short write")

    def by_write(self, data, offset):
        os.lseek(self.fd, offset, os.SEEK_SET)
        return os.write(self.fd, data)

    def by_append(self, data, _offset):
        return os.write(self.fd, data)

    def by_pwrite(self, data, offset):
        return os.pwrite(self.fd, data, offset)

    def by_mapping(self, data, offset):
        self.mapping[offset:offset + len(data)] = data
        return len(data)

    def by_io_uring(self, data, offset):
        return uring.pwrite(self.fd, data, offset)

    def by_aio(self, data, offset):
        if not self.aio_context:
            syscall(IO_SETUP, 1, ctypes.addressof(self.aio_context))
        buffer, event = ctypes.create_string_buffer(data), (ctypes.c_int64 * 4)()
        request = ctypes.create_string_buffer(struct.pack(
            "=16xH2xIQQq16x", IOCB_CMD_PWRITE, self.fd, ctypes.addressof(buffer), len(data), offset))
        requests = ctypes.pointer(request)
        syscall(IO_SUBMIT, self.aio_context.value, 1, ctypes.addressof(requests))
        syscall(IO_GETEVENTS, self.aio_context.value, 1, 1, ctypes.addressof(event), 0)
        if event[2] < 0:
            raise OSError(-event[2], "")
        return event[2]

    def by_splice(self, data, offset):
        reader, writer = os.pipe()
        with open(reader, "rb"), open(writer, "wb"):
            os.write(writer, data)
            return os.splice(reader, self.fd, len(data), offset_dst=offset)

    def by_sendfile(self, data, offset):
        with open(os.memfd_create("data"), "wb", 0) as source:
            source.write(data)
            os.lseek(self.fd, offset, os.SEEK_SET)
            return os.sendfile(self.fd, source.fileno(), 0, len(data))

    def by_copy_file_range(self, data, offset):
        with open(self.source, "rb", 0) as source:
            return os.copy_file_range(source.fileno(), self.fd, len(data), data[0] * SLOT_SIZE, offset)

    def load(self, offsets):
        return [self.mapping[offset:offset + SLOT_SIZE] for offset in offsets]

    def pread(self, offsets):
        return [os.pread(self.fd, SLOT_SIZE, offset) for offset in offsets]

    def read_back(self, path):
        """Reads a file through a new descriptor, past the page cache."""
        with open(os.open(path, os.O_RDONLY | os.O_DIRECT), "rb", 0) as file:
            return file.readall()

    def sparse_copy(self):
        """Returns the file as read(2) shows it, a copy that skips holes, and the file again."""
        before, copy, end = os.pread(self.fd, WHOLE_FILE, 0), bytearray(), 0
        while end < len(before):
            try:
                start = os.lseek(self.fd, end, os.SEEK_DATA)
            except OSError as error:
                if error.errno != errno.ENXIO:
                    raise
                break
            end = os.lseek(self.fd, start, os.SEEK_HOLE)
            copy = copy.ljust(start, b"\0") + os.pread(self.fd, end - start, start)
        return before, copy.ljust(len(before), b"\0"), os.pread(self.fd, WHOLE_FILE, 0)


class Process:
    """A process that runs the methods of Calls.  A supervisor replaces it after an exit or SIGBUS, so
    that the test forks only before it has threads.  Both end when the test closes its connection."""

    DEATHS = ("exited", "SIGBUS")

    def __init__(self):
        self.connection, theirs = multiprocessing.Pipe()
        if os.fork() == 0:
            try:
                os.closerange(3, theirs.fileno())
                os.closerange(theirs.fileno() + 1, 1024)
                supervise(theirs)
            finally:
                os._exit(0)
        theirs.close()

    def call(self, *words):
        """Returns an error and a result.  The error is None, the name of an errno, or in DEATHS."""
        self.connection.send(words)
        check(self.connection.poll(LIMIT), f"no answer within {LIMIT} s", words[0])
        error, result = self.connection.recv()
        check(error != "crashed", words[0], result)
        return error, result


def supervise(connection):
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    signal.signal(signal.SIGALRM, lambda *_: None)
    while True:
        if os.fork() == 0:
            try:
                with contextlib.suppress(EOFError, ConnectionError):
                    serve(connection)
                os._exit(1)
            finally:
                report()
                os._exit(1)
        status = os.waitstatus_to_exitcode(os.wait()[1])
        death = {0: "exited", -signal.SIGBUS: "SIGBUS"}.get(status, "crashed")
        connection.send((death, status))
        if death == "crashed":
            return


def serve(connection):
    calls = Calls()
    while True:
        name, *args = connection.recv()
        try:
            answer = None, getattr(calls, name)(*args)
        except OSError as error:
            answer = errno.errorcode[error.errno], None
        connection.send(answer)
