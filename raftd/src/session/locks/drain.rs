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

//! Requests to drain the mounts: to wait until every change that this node has accepted so far has
//! its final result.  mount/drain.rs serves them.

use crate::util::Mutex;
use tokio::sync::{Notify, oneshot};

/// The requests that one drain serves.
#[derive(Default)]
pub struct DrainRequests {
    /// The kernels must first write back their dirty mappings.
    pub mappings: bool,
    waiters: Vec<oneshot::Sender<()>>,
}

impl DrainRequests {
    /// Wakes all callers that wait for this drain, except those that have given up.
    pub fn complete(self) {
        for waiter in self.waiters {
            let _ = waiter.send(());
        }
    }
}

#[derive(Default)]
pub struct Drains {
    requests: Mutex<DrainRequests>,
    requested: Notify,
}

impl Drains {
    /// Waits until every change that this node has accepted before this call has its final result.
    /// With `mappings`, the kernels first write back their dirty mapped pages.
    pub async fn wait(&self, mappings: bool) {
        let (waiter, drained) = oneshot::channel();
        {
            let mut requests = self.requests.lock();
            requests.mappings |= mappings;
            requests.waiters.push(waiter);
        }
        self.requested.notify_one();
        if drained.await.is_err() {
            // raftd is exiting.
            std::future::pending().await
        }
    }

    /// Waits until a drain is needed, and takes the requests for it.
    pub async fn next(&self) -> DrainRequests {
        loop {
            self.requested.notified().await;
            let requests = std::mem::take(&mut *self.requests.lock());
            if !requests.waiters.is_empty() {
                return requests;
            }
        }
    }
}
