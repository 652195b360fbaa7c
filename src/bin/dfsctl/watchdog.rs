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

//! A time limit for an exchange with raftd.
//!
//! A thread enforces it, because a socket timeout does not cover connect(2) on all systems, and
//! begins again with every byte.

use common::ctl::{CtlReq, describe::Flag};
use common::sys::pledge::pledge_thread;
use common::{fatal, fatalx};
use std::path::Path;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::{Builder, JoinHandle};
use std::time::Duration;

/// Longer than raftd itself waits: for a read barrier, a peer or a discovery source.
const SHOW_LIMIT: Duration = Duration::from_secs(10);
/// For quotas and tokens raftd waits 10 seconds for a quorum.
const QUORUM_LIMIT: Duration = Duration::from_secs(20);

/// Dropping it cancels the limit.  Do so before printing: a slow reader is no fault of raftd.
pub struct Watchdog(Option<(Sender<()>, JoinHandle<()>)>);

impl Watchdog {
    /// Calls `expire`, which must exit, after `limit`.
    pub fn start(limit: Duration, expire: impl FnOnce() + Send + 'static) -> Watchdog {
        let (cancel, cancelled) = channel();
        let thread = Builder::new().spawn(move || {
            // Later restrictions of the main thread do not reach this one.
            pledge_thread("stdio").unwrap_or_else(|e| fatal!(e, "pledge"));
            if cancelled.recv_timeout(limit) == Err(RecvTimeoutError::Timeout) {
                expire();
            }
        });
        // Without a thread the command still works, only without its limit.
        Watchdog(thread.ok().map(|thread| (cancel, thread)))
    }

    /// The limit for `req`; None for a request that changes something or runs for long.
    pub fn for_request(req: &CtlReq, socket: &Path) -> Option<Watchdog> {
        let limit = if req.has(Flag::Quorum) {
            QUORUM_LIMIT
        } else {
            req.is_show().then_some(SHOW_LIMIT)?
        };
        let name = socket.display().to_string();
        let seconds = limit.as_secs();
        let expire = move || {
            fatalx!("{name}: no answer in {seconds} s: raftd hangs or is starting: see the log")
        };
        Some(Watchdog::start(limit, expire))
    }
}

impl Drop for Watchdog {
    fn drop(&mut self) {
        if let Some((cancel, thread)) = self.0.take() {
            drop(cancel);
            // After the limit this never returns, so a late reply is not printed as well.
            let _ = thread.join();
        }
    }
}
