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

//! Notices that a cluster still counts this machine as a member, although its data directory is not
//! that member's: after a new disk, and also after a mistaken dfsctl init on that disk.
//!
//! The callers are not authenticated, since the keys were lost with the data directory.  So a call
//! causes a problem in dfsctl health, and nothing else: no refusal, hook, log message or write.

use crate::env::clock::Instant;
use crate::util::Mutex;
use common::fs::NodeId;
use std::net::IpAddr;

/// What a caller has claimed in its hello.
#[derive(Clone)]
pub struct Call {
    pub cluster: String,
    pub from: NodeId,
    /// The node that the caller expects at this address.
    pub to: NodeId,
    pub addr: IpAddr,
}

/// The latest call that was meant for another data directory.
#[derive(Default)]
pub(super) struct Calls(Mutex<Option<(Call, Instant)>>);

impl Calls {
    pub(super) fn note(&self, call: Call) {
        *self.0.lock() = Some((call, Instant::now()));
    }

    pub(super) fn latest(&self) -> Option<(Call, Instant)> {
        self.0.lock().clone()
    }
}
