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
use std::sync::{Arc, Mutex};

/// Payloads up to this size may use the control channel.  Larger ones use the pool.
pub const SMALL_PAYLOAD_MAX: usize = 16384;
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

struct Buffer(Vec<u8>);

#[derive(Clone)]
pub(super) struct Payload(Option<Arc<Buffer>>);

impl Payload {
    /// Copies `data`, into a buffer from the pool if it is large.
    pub(super) fn new(data: &[u8]) -> Payload {
        let mut bytes = Vec::new();
        if data.len() > SMALL_PAYLOAD_MAX {
            let mut pool = lock(&POOL);
            pool.used += 1;
            bytes = pool.spare.pop().unwrap_or_default();
        }
        bytes.clear();
        bytes.extend_from_slice(data);
        Payload((!data.is_empty()).then(|| Arc::new(Buffer(bytes))))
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
        if self.0.len() > SMALL_PAYLOAD_MAX {
            let mut pool = lock(&POOL);
            pool.used -= 1;
            pool.spare.push(std::mem::take(&mut self.0));
            if pool.used == 0 {
                pool.spare.truncate(IDLE_MAX);
            }
        }
    }
}
