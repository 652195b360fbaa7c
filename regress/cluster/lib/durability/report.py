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

"""report.py: explains a violation by the events that bear on it."""

from durability.history import SYNCS

MAX_LINES = 40


def is_relevant(event, violation):
    write, read = violation.write, violation.read
    if event in (write, read, violation.promise, write.opened, write.lock, violation.promise.opened):
        return True
    if event.end < write.start or event.start > read.end:
        return False
    if event.file is not write.file:
        return event.worker is None
    if event.slot == write.slot:
        return True
    is_report = event.name in SYNCS or event.error not in (None, "EINTR")
    return event.node == write.node and is_report and event.start < max(violation.promise.end, write.end)


def explain(violation, history):
    write, read = violation.write, violation.read
    versions = sorted(read.seen.get(write.slot, {0}))
    notes = {violation.promise: "must be stored from here on", write: "the write", read: f"has versions {versions}"}
    lines = [f"{event}{f'  <== {notes[event]}' if event in notes else ''}"
             for event in history.events if is_relevant(event, violation)]
    if len(lines) > MAX_LINES:
        lines[MAX_LINES // 2:-MAX_LINES // 2] = ["..."]
    place = f"offset {write.file.offset(write.slot)}" if write.detail != "by append" else "appended"
    head = f"{violation.kind}: {write.file.name}, slot {write.slot} ({place}), version {write.version} {write.detail}"
    return "\n\t".join([head, *lines])
