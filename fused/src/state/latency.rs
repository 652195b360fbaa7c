// Copyright (c) 2026 The dfsd authors
//
// Permission to use, copy, modify, and distribute this software for any
// purpose with or without fee is hereby granted, provided that the above
// copyright notice and this permission notice appear in all copies.
//
// THE SOFTWARE IS PROVIDED "AS IS" AND THE AUTHOR DISCLAIMS ALL WARRANTIES
// WITH REGARD TO THIS SOFTWARE INCLUDING ALL IMPLIED WARRANTIES OF
// MERCHANTABILITY AND FITNESS. IN NO EVENT SHALL THE AUTHOR BE LIABLE FOR
// ANY SPECIAL, DIRECT, INDIRECT, OR CONSEQUENTIAL DAMAGES OR ANY DAMAGES
// WHATSOEVER RESULTING FROM LOSS OF USE, DATA OR PROFITS, WHETHER IN AN
// ACTION OF CONTRACT, NEGLIGENCE OR OTHER TORTIOUS ACTION, ARISING OUT OF
// OR IN CONNECTION WITH THE USE OR PERFORMANCE OF THIS SOFTWARE.

//! Counts the kernel's requests: always their latency by class and their bytes, and while dfsctl top
//! runs also their origins and inodes.

use common::fs::InodeNo;
use common::histogram::{Histogram, Latencies, RequestClass};
use common::load::{Load, Meter, Requester, Traffic};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

static HISTOGRAMS: [Histogram; RequestClass::ALL.len()] =
    [const { Histogram::new() }; RequestClass::ALL.len()];
static BYTES_READ: AtomicU64 = AtomicU64::new(0);
static BYTES_WRITTEN: AtomicU64 = AtomicU64::new(0);
pub static METER: Meter = Meter::new();

/// The keys under which a request is counted.
#[derive(Clone, Copy)]
pub struct Tag {
    pub class: RequestClass,
    pub ino: InodeNo,
    /// Unknown if no query was running when the request arrived.
    pub from: Requester,
}

/// Counts an answered request.  `len` matters only for a read or a write.
pub fn record(tag: &Tag, len: u64, took: Duration) {
    HISTOGRAMS[tag.class as usize].record(took);
    let mut bytes = Traffic::default();
    if tag.class == RequestClass::Read {
        bytes.read = len;
        BYTES_READ.fetch_add(len, Relaxed);
    } else if tag.class == RequestClass::Write {
        bytes.written = len;
        BYTES_WRITTEN.fetch_add(len, Relaxed);
    }
    METER.record(tag.from, tag.ino, &Load::of_request(bytes, took));
}

/// The latency histogram of each class of requests, since this process started.
pub fn all() -> Box<Latencies> {
    Box::new(HISTOGRAMS.each_ref().map(Histogram::counts))
}

pub fn traffic() -> Traffic {
    let read = BYTES_READ.load(Relaxed);
    let written = BYTES_WRITTEN.load(Relaxed);
    Traffic { read, written }
}
