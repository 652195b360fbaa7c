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

"""layout.py: the files of the model.

A file is a table of slots, followed by appended records.  Each write fills one slot with one byte,
the next version of that slot, so every byte that is read names its write.  Version 0 is the initial
zeros.  A record counts as a slot with only version 1.

A worker writes its own slots at any time, and the shared slots under a write lock.  Neighbouring
slots belong to different nodes, and slots are not aligned to pages."""

import itertools
import os
import re

from nodes import MOUNTS, put

WORKERS = 4 * len(MOUNTS)
SLOT_SIZE = 300
# Each row of the table has a slot for each worker, and then two shared slots.
ROW, ROWS = WORKERS + 2, 4
SLOTS = range(ROW * ROWS)
SHARED_SLOTS = [slot for slot in SLOTS if slot % ROW >= WORKERS]


def own_slots(worker):
    return SLOTS[worker::ROW]


def create_source(directory):
    """Makes the file from which copy_file_range takes each version."""
    put(f"{directory}/source", b"".join(bytes([version]) * SLOT_SIZE for version in range(256)))


class File:
    """In a dense file many slots share a page.  In a sparse one, most first writes fill a hole.
    If only one node writes a file, no remote change makes the kernel write its mappings back early."""

    def __init__(self, directory, number, writing_nodes, rng):
        self.writing_nodes = writing_nodes
        self.is_mapped, self.is_sparse, self.uses_flock = (rng.random() < odds for odds in (0.6, 0.5, 0.4))
        self.kind = f"{'mapped' if self.is_mapped else 'unmapped'}-{'shared' if writing_nodes[1:] else 'private'}"
        traits = self.kind, "sparse" if self.is_sparse else "dense", "flock" if self.uses_flock else "fcntl"
        self.name = f"{directory}/{number}-{'-'.join(traits)}"
        self.stride = 4500 if self.is_sparse else SLOT_SIZE
        self.size = self.offset(SLOTS[-1]) + SLOT_SIZE
        self.versions = {slot: itertools.count(1) for slot in SLOTS}
        self.records = itertools.count(len(SLOTS))

    def path(self, node):
        return f"{MOUNTS[node - 1]}/{self.name}"

    def create(self, node):
        put(self.path(node), b"")
        os.truncate(self.path(node), self.size)

    def offset(self, slot):
        return slot * self.stride

    def next_write(self, slot):
        """Returns a new version of the slot, and its data."""
        version = next(self.versions[slot])
        return version, bytes([version]) * SLOT_SIZE

    def next_record(self):
        """Returns the slot number of a new record, and its data."""
        slot = next(self.records)
        return slot, b"<record %d>\n" % slot

    def parse(self, data):
        """The versions in each slot and record of the entire file."""
        slots = {slot: versions_in(data[self.offset(slot):self.offset(slot) + SLOT_SIZE]) for slot in SLOTS}
        return slots | {int(slot): {1} for slot in re.findall(rb"<record (\d+)>\n", data[self.size:])}


def versions_in(data):
    """A slot has several versions if a write was partial, or concurrent with the read."""
    return set(data.ljust(SLOT_SIZE, b"\0"))
