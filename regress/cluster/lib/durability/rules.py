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

"""rules.py: judges the history of one file.

A promise is an event after which a write must be stored: a sync, an unlock, or a read on another
node that has shown the write.  A sync or unlock promises nothing if the loss was reported as
dfs-posix(7) requires.  A write that failed needs no promise, and may have taken effect."""

from collections import defaultdict
from dataclasses import dataclass

from durability.history import SYNCS, Event


@dataclass
class Violation:
    kind: str
    write: Event
    read: Event
    # The event after which the read had to show the write.
    promise: Event


class Judge:
    def __init__(self, events):
        self.events = events
        self.writes = defaultdict(dict)
        for event in events:
            if event.name == "write":
                self.writes[event.slot][event.version] = event
        self.failed_syncs = [event for event in events if event.name in SYNCS and event.error]
        done = sorted((event for event in events if not event.error), key=lambda event: event.end)
        self.accepted = [event for event in done if event.name == "write"]
        self.commits = [event for event in done if event.name in (*SYNCS, "unlock")]
        self.read_backs = [event for event in done if event.name == "read_back"]
        self.reads = [event for event in done if event.name in ("load", "pread")]
        self.copies = [event for event in done if event.name == "sparse_copy"]
        self.promises = {write: self.first_promise(write) for write in self.accepted}

    def reports(self, write):
        """The failed syncs that can have reported the loss of this write."""
        return [sync for sync in self.failed_syncs if sync.node == write.node and sync.end > write.start]

    def is_promise(self, commit, write):
        if commit.node != write.node or commit.start < write.end:
            return False
        reports = self.reports(write)
        if commit.name == "unlock":
            # The unlock reports the writes under its lock, unless a sync of its descriptor has.
            # Any sync may report other writes, even later.
            if write.lock is commit.lock:
                reports = [sync for sync in reports if sync.opened is commit.opened and sync.end < commit.end]
            return not reports
        if commit.opened.end < write.start:
            # The descriptor was open at any loss, so it must have had the error itself.
            reports = [sync for sync in reports if sync.opened is commit.opened]
        return not any(sync.start < commit.end for sync in reports)

    def first_promise(self, write):
        return next((commit for commit in self.commits if self.is_promise(commit, write)), None)

    def lacks(self, read, write):
        """Whether any byte of the slot is older than the write, or belongs to no write."""
        writes = self.writes[write.slot]
        return any(version not in writes or writes[version].end < write.start
                   for version in read.seen.get(write.slot, {0}))

    def undone(self, write):
        for shown in self.read_backs:
            if shown.node != write.node and shown.seen.get(write.slot) == {write.version}:
                return (Violation("a stored write was undone", write, read, shown)
                        for read in self.read_backs if read.start > shown.end and self.lacks(read, write))
        return ()

    def not_stored(self, write):
        if promise := self.promises[write]:
            kind = f"{'an unlock' if promise.name == 'unlock' else 'a sync'} succeeded, but a write is missing"
            for read in self.read_backs:
                if read.start > promise.end and self.lacks(read, write):
                    yield Violation(kind, write, read, promise)

    def hidden_from_holder(self, write):
        """A lock shows what was written under earlier locks on the slot."""
        promise = self.promises[write]
        if promise and write.lock and write.slot in write.lock.covers:
            for read in self.reads:
                is_later_holder = read.lock and read.lock.start > promise.end and write.slot in read.lock.covers
                if is_later_holder and self.lacks(read, write):
                    yield Violation("the next holder of a lock missed a write", write, read, promise)

    def mapping_went_back(self, write):
        """No report excuses this: after a loss, the descriptor and the mapping must fail."""
        if write.detail == "by mapping":
            for read in self.reads:
                if read.opened is write.opened and read.start > write.end and self.lacks(read, write):
                    yield Violation("a mapping went back in silence", write, read, write)

    def omitted_from_copy(self, write):
        for copy in self.copies:
            is_due = copy.node == write.node and copy.start > write.end
            if is_due and write.version in copy.omitted.get(write.slot, ()) and not self.reports(write):
                yield Violation("SEEK_DATA skipped data", write, copy, write)

    def violations(self):
        """At most one for each write and rule."""
        rules = self.undone, self.not_stored, self.hidden_from_holder, self.mapping_went_back, self.omitted_from_copy
        found = (next(iter(rule(write)), None) for write in self.accepted for rule in rules)
        return [violation for violation in found if violation]
