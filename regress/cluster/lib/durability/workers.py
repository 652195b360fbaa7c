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

"""workers.py: chooses the calls of each process, and records them in the history."""

import os
import random

from durability.calls import Process
from durability.layout import SHARED_SLOTS, SLOT_SIZE, own_slots, versions_in
from nodes import MOUNTS

# The ways to use a descriptor: its flags, and the paths of its writes.
MODES = {
    "buffered": (os.O_RDWR, ["write", "pwrite", "splice", "sendfile", "copy_file_range", "aio", "io_uring"]),
    "direct": (os.O_RDWR | os.O_DIRECT, ["pwrite", "aio", "io_uring"]),
    "appending": (os.O_RDWR | os.O_APPEND, ["append"]),
    "mapped": (os.O_RDWR, ["mapping"] * 7 + ["pwrite"]),
    "read-only": (os.O_RDONLY, []),
}
# The usual frequency of each step, which is a method of Worker.
STEPS = {"write": 10, "sync": 2, "lock_or_unlock": 4, "read": 3, "read_back": 1, "sparse_copy": 1, "leave": 1}
LOCK_PATIENCE = 0.1


def path_name(mode, path):
    return f"{path} with O_DIRECT" if mode == "direct" else path


PATHS = {path_name(mode, path) for mode, (_, paths) in MODES.items() for path in paths}


class Worker:
    """Has at most one descriptor and one lock at a time."""

    def __init__(self, number, process, files, history, seed):
        self.number, self.process, self.files, self.history = number, process, files, history
        self.node = number % len(MOUNTS) + 1
        self.rng = random.Random(f"{seed} {number}")
        self.file = self.mode = None
        self.forget_descriptor()

    def forget_descriptor(self):
        self.opened = self.lock = self.locked_range = None
        self.locked_slots, self.mapped_slots = [], []

    def call(self, name, *args, **fields):
        """Makes and records a call.  Returns its event and its result."""
        fields = {"worker": self.number, "file": self.file, "opened": self.opened, "lock": self.lock} | fields
        event = self.history.begin(name, self.node, **fields)
        error, result = self.process.call(name, *args)
        self.history.finish(event, error)
        if error in Process.DEATHS:
            self.forget_descriptor()
        return event, result

    def run(self, count, weights):
        for _ in range(count):
            if self.opened:
                getattr(self, self.rng.choices(list(weights), weights.values())[0])()
            else:
                file = self.rng.choice([file for file in self.files if self.node in file.writing_nodes])
                modes = ["buffered"] * 3 + ["direct", "appending", "read-only"] + ["mapped"] * 6 * file.is_mapped
                self.open(file, self.rng.choice(modes))

    def open(self, file, mode):
        self.file, self.mode = file, mode
        event, _ = self.call("open", file.path(self.node), MODES[mode][0], detail=mode)
        if not event.error:
            self.opened = event
            if mode == "mapped" and self.call("mmap", file.size)[0].error:
                self.leave()

    def leave(self):
        """Closes or exits, with no sync or unlock."""
        if self.opened:
            self.call(self.rng.choice(["close", "close", "close", "exit"]))
            self.forget_descriptor()

    def react(self, event):
        """After an error, some programs open the file again, and others continue."""
        if event.error and self.rng.random() < 0.3:
            self.leave()

    def write(self):
        paths = MODES[self.mode][1]
        if not paths:
            return
        path = self.rng.choice(paths)
        if path == "append":
            (slot, data), version = self.file.next_record(), 1
        else:
            is_shared = self.lock and self.rng.random() < 0.6
            slot = self.rng.choice(self.locked_slots if is_shared else own_slots(self.number))
            version, data = self.file.next_write(slot)
        if path == "mapping" and slot not in self.mapped_slots:
            self.mapped_slots.append(slot)
        self.react(self.call("write", path, data, self.file.offset(slot),
                             slot=slot, version=version, detail=f"by {path_name(self.mode, path)}")[0])

    def sync(self):
        event, _ = self.call(self.rng.choice(["fsync", "msync" if self.mode == "mapped" else "fdatasync"]))
        self.react(event)
        return not event.error

    def lock_or_unlock(self):
        if self.lock:
            self.unlock()
        elif self.mode != "read-only":
            self.take_lock()

    def take_lock(self):
        slots, byte_range = SHARED_SLOTS, None
        if not self.file.uses_flock:
            slots = [self.rng.choice(SHARED_SLOTS)]
            byte_range = self.file.offset(slots[0]), SLOT_SIZE
        event, _ = self.call("lock", byte_range, LOCK_PATIENCE,
                             covers=tuple(slots), detail=f"slot {slots[0]}" if byte_range else "")
        if not event.error:
            self.lock, self.locked_slots, self.locked_range = event, slots, byte_range
            self.read()
        elif event.error != "EINTR":
            self.leave()

    def unlock(self):
        if self.rng.random() < 0.3:
            self.sync()
        if self.lock:
            event, _ = self.call("unlock", self.locked_range)
            self.lock, self.locked_slots = None, []
            # Only a close is certain to release the lock now.
            if event.error:
                self.leave()

    def read(self):
        """Reads the slots that this process has locked, or has changed through its mapping."""
        slots = self.locked_slots + self.mapped_slots
        if slots:
            name = self.rng.choice(["load", "load", "pread"]) if self.mode == "mapped" else "pread"
            event, parts = self.call(name, [self.file.offset(slot) for slot in slots])
            if not event.error:
                event.seen = dict(zip(slots, map(versions_in, parts), strict=True))
            self.react(event)

    def read_back(self, file=None):
        """Not under a lock, because closing any descriptor of a file releases its fcntl locks."""
        if self.lock:
            return False
        file = file or self.rng.choice(self.files)
        event, data = self.call("read_back", file.path(self.node), file=file, opened=None)
        if not event.error:
            event.seen = file.parse(data)
        return not event.error

    def sparse_copy(self):
        if not self.file.is_sparse:
            return
        event, images = self.call("sparse_copy")
        if not event.error:
            before, copy, after = map(self.file.parse, images)
            event.omitted = {slot: versions for slot, versions in before.items()
                             if versions == after.get(slot) and 0 in copy.get(slot, {0})}
        self.react(event)
