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

"""history.py: the record of the calls and faults of one seed."""

import math
import time
from dataclasses import dataclass, field

from durability.layout import File

SYNCS = ("fsync", "fdatasync", "msync")


@dataclass(eq=False)
class Event:
    """A call or a fault.  It took effect between start and end, in seconds since the seed began."""

    name: str
    node: int
    start: float
    end: float = math.inf
    error: str | None = None
    worker: int | None = None
    file: File | None = None
    detail: str = ""
    # The open of the descriptor, and the lock that its process held.
    opened: "Event | None" = None
    lock: "Event | None" = None
    # Of a write.
    slot: int | None = None
    version: int | None = None
    # Of a lock: its slots.
    covers: tuple = ()
    # Of a read: the versions in each slot.
    seen: dict = field(default_factory=dict)
    # Of a sparse copy: the versions that read(2) showed before and after it, but that the copy lacks.
    omitted: dict = field(default_factory=dict)

    def __str__(self):
        times = f"{self.start:7.3f} to {self.end:7.3f}  node {self.node}"
        if self.worker is None:
            return f"{times}  FAULT: {self.name} {self.detail}"
        words = [self.name, self.detail]
        if self.slot is not None:
            words.append(f"slot {self.slot} version {self.version}")
        if self.opened:
            words.append(f"(opened {self.opened.end:.3f}{', locked' if self.lock else ''})")
        return f"{times}  worker {self.worker:2}: {' '.join(filter(None, words))}: {self.error or 'ok'}"


class History:
    def __init__(self):
        self.events, self.epoch = [], time.monotonic()

    def now(self):
        return time.monotonic() - self.epoch

    def begin(self, name, node, **fields):
        event = Event(name, node, self.now(), **fields)
        self.events.append(event)
        return event

    def finish(self, event, error=None):
        event.end, event.error = self.now(), error
