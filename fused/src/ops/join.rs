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

//! One reply for several operations that run at the same time.

use super::Reply;
use crate::util::lock;
use nix::errno::Errno;
use std::sync::{Arc, Mutex};

/// Sends its reply when it is dropped.
struct Joined {
    result: Mutex<Result<(), Errno>>,
    reply: Mutex<Option<Reply<()>>>,
}

impl Drop for Joined {
    fn drop(&mut self) {
        if let Some(reply) = lock(&self.reply).take() {
            reply(*lock(&self.result));
        }
    }
}

/// Replies with the first error, or else with success, once it has been dropped and all of its
/// parts have ended.
pub struct Join(Arc<Joined>);

impl Join {
    pub fn new(reply: Reply<()>) -> Join {
        Join(Arc::new(Joined {
            result: Mutex::new(Ok(())),
            reply: Mutex::new(Some(reply)),
        }))
    }

    /// Adds a part, and returns the callback that ends it.  That must be called, not just dropped.
    pub fn add(&self) -> Reply<()> {
        let joined = self.0.clone();
        Box::new(move |result| {
            let mut first = lock(&joined.result);
            *first = first.and(result);
        })
    }
}
