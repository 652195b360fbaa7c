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

//! The copy of a request's data, which the send queue and the ledger share until raftd responds.

use crate::util::lock;
use common::msg::SMALL_WRITE_MAX;
use std::sync::{Arc, Mutex};

/// The number of buffers that stay in the pool when none is in use.
const IDLE_MAX: usize = 4;

/// Saves an allocation, and its page faults, for each large WRITE.
struct Pool {
    spare: Vec<Vec<u8>>,
    used: usize,
}

static POOL: Mutex<Pool> = Mutex::new(Pool {
    spare: Vec::new(),
    used: 0,
});

pub fn free_spare_buffers() {
    // The binding frees the buffers only after the pool is unlocked.
    let _spare = std::mem::take(&mut lock(&POOL).spare);
}

pub(super) struct Buffer(Vec<u8>);

impl Buffer {
    pub fn new(data: &[u8]) -> Buffer {
        let mut buffer = Buffer(Vec::new());
        buffer.extend(data);
        buffer
    }

    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Appends a copy of `data`.  A buffer that becomes large moves to one from the pool.
    pub fn extend(&mut self, data: &[u8]) {
        if self.len() <= SMALL_WRITE_MAX && self.len() + data.len() > SMALL_WRITE_MAX {
            let mut pool = lock(&POOL);
            pool.used += 1;
            let mut large = pool.spare.pop().unwrap_or_default();
            drop(pool);
            large.clear();
            large.extend_from_slice(&self.0);
            self.0 = large;
        }
        self.0.extend_from_slice(data);
    }
}

#[derive(Clone)]
pub(super) struct Payload(Option<Arc<Buffer>>);

impl Payload {
    pub(super) fn new(data: &[u8]) -> Payload {
        Buffer::new(data).into()
    }
}

impl From<Buffer> for Payload {
    fn from(buffer: Buffer) -> Payload {
        Payload((buffer.len() > 0).then(|| Arc::new(buffer)))
    }
}

impl AsRef<[u8]> for Payload {
    fn as_ref(&self) -> &[u8] {
        self.0.as_ref().map_or(&[], |buffer| &buffer.0)
    }
}

impl Drop for Buffer {
    /// Returns a large buffer to the pool, which shrinks to `IDLE_MAX` once no buffer is in use.
    fn drop(&mut self) {
        if self.0.len() > SMALL_WRITE_MAX {
            let mut pool = lock(&POOL);
            pool.used -= 1;
            pool.spare.push(std::mem::take(&mut self.0));
            if pool.used == 0 {
                pool.spare.truncate(IDLE_MAX);
            }
        }
    }
}
