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

//! Keeps the order of a write that fused has acknowledged, but holds back (corks) so that further
//! ones can join it.
//!
//! fused sends that write before its own later requests.  For those of other mounts and of dfsctl,
//! it announces the write before write(2) returns, and they wait here until it has arrived.  So does
//! another mount's announcement.  The one client with an announcement never waits, which rules out a
//! deadlock.
//!
//! The order is that of writes which are not corked: a large one returns once raftd knows of it, and
//! a small one once it is in the socket.

use super::request::wait;
use super::{Client, ClientId, Mounts};
use crate::env::clock::timeout;
use crate::util::Mutex;
use common::fs::ReqId;
use common::msg::RaftdToFused;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::watch;

/// A fused that takes longer to send its write is stopped or stalled.  The write is then *overdue*,
/// and delays only what must not pass it under any circumstances.
const UNCORK_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Corks {
    state: watch::Sender<Announcements>,
    /// Held by the next client to announce a write, so that a busy mount cannot starve it.
    turn: Mutex<()>,
}

#[derive(Default)]
struct Announcements {
    current: Option<(ClientId, Weak<Client>)>,
    /// The number of the last announcement.
    count: u64,
    overdue: Vec<ClientId>,
}

impl Announcements {
    fn is_of(&self, id: ClientId) -> bool {
        self.current.as_ref().is_some_and(|(of, _)| *of == id)
    }
}

impl Mounts {
    /// Waits until the write that a mount holds back now has been accepted, or is overdue.
    pub async fn collect_corked(&self) {
        let mut state = self.corks.state.subscribe();
        let announced = |it: &Announcements| it.current.clone().zip(Some(it.count));
        let Some(((id, client), count)) = announced(&state.borrow()) else {
            return;
        };
        if let Some(client) = client.upgrade() {
            client.push(&RaftdToFused::Uncork);
        }
        let has_ended = |it: &Announcements| it.current.is_none() || it.count != count;
        if timeout(UNCORK_TIMEOUT, state.wait_for(has_ended))
            .await
            .is_err()
        {
            self.corks.state.send_modify(|it| {
                if !has_ended(it) {
                    it.current = None;
                    it.overdue.push(id);
                }
            });
        }
    }

    /// Waits until each overdue write has been accepted, or its connection has ended.
    pub async fn await_overdue_writes(&self) {
        let mut state = self.corks.state.subscribe();
        let _ = state.wait_for(|it| it.overdue.is_empty()).await;
    }

    /// Ends the announcement of client `id`, if it has one.
    pub(super) fn end_corked(&self, id: ClientId) {
        self.corks.state.send_if_modified(|it| {
            let has_any = it.is_of(id) || it.overdue.contains(&id);
            it.current.take_if(|(of, _)| *of == id);
            it.overdue.retain(|of| *of != id);
            has_any
        });
    }
}

impl Client {
    /// Blocks the channel's thread until the write that another client holds back is accepted.
    pub(super) fn follow_corked(&self) {
        let is_foreign = |it: &Announcements| it.current.is_some() && !it.is_of(self.id);
        if is_foreign(&self.mounts.corks.state.borrow()) {
            wait(self.mounts.collect_corked());
        }
    }

    /// Handles `Corked`.
    pub(super) fn on_corked(self: &Arc<Self>, confirm: Option<ReqId>) {
        let corks = &self.mounts.corks;
        let turn = corks.turn.lock();
        self.follow_corked();
        corks.state.send_modify(|it| {
            it.current = Some((self.id, Arc::downgrade(self)));
            it.count += 1;
        });
        drop(turn);
        if let Some(id) = confirm {
            self.push(&RaftdToFused::Accepted { id, attr: None });
        }
    }
}
