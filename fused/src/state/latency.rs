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

//! How long fused takes to answer the kernel, for each class of request.

use common::histogram::{Histogram, Latencies, RequestClass};
use std::time::Duration;

static HISTOGRAMS: [Histogram; RequestClass::ALL.len()] =
    [const { Histogram::new() }; RequestClass::ALL.len()];

pub fn record(class: RequestClass, took: Duration) {
    HISTOGRAMS[class as usize].record(took);
}

pub fn all() -> Box<Latencies> {
    Box::new(HISTOGRAMS.each_ref().map(Histogram::counts))
}
