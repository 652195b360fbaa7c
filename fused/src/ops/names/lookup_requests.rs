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

//! The requests that dfsd's lookup process (src/lookup/linux.rs) has yet to answer.

use common::fs::{InodeNo, ReqId};
use common::lookup::{Call, Request, PATH_LEN_MAX, PENDING_MAX};
use std::collections::{HashMap, HashSet};
use std::fs::File;
use std::io::Write as _;

struct Sent {
    /// The deferred reply that waits for the answer; None once it has timed out.
    waiter: Option<ReqId>,
    answer: Option<Call>,
}

#[derive(Default)]
pub struct LookupProcess {
    /// Non-blocking.  None on OpenBSD, and if the process has died.
    socket: Option<File>,
    last: u64,
    sent: HashMap<u64, Sent>,
    /// The unanswered `Request::Path`.  The process takes one at a time.
    path: Option<u64>,
    /// A name that exists only for the process, and the directory that it leads to.
    pub alias: Option<(Vec<u8>, InodeNo)>,
    /// The directories that wait for another attempt to move their dentry.
    pub retries: HashSet<InodeNo>,
}

impl LookupProcess {
    pub fn set_socket(&mut self, socket: Option<File>) {
        self.socket = socket;
    }

    /// Whether the process is there, and not stuck in an earlier lookup.
    pub fn takes_path(&self) -> bool {
        self.socket.is_some() && self.path.is_none()
    }

    /// Sends `request` and returns its number, unless the process cannot take it now.
    pub fn send(&mut self, request: &Request) -> Option<u64> {
        let (number, is_path) = (self.last + 1, matches!(request, Request::Path(_)));
        let (Request::Path(path) | Request::Thread(_, path)) = request;
        let is_full = self.sent.len() >= PENDING_MAX;
        if path.len() > PATH_LEN_MAX || is_full || (is_path && !self.takes_path()) {
            return None;
        }
        let bytes = request.encode(number);
        if self.socket.as_ref()?.write(&bytes).ok()? < bytes.len() {
            self.socket = None;
            return None;
        }
        self.last = number;
        self.path = self.path.or(is_path.then_some(number));
        Some(number)
    }

    /// Records that the deferred reply `waiter` waits for the answer to request `number`.
    pub fn expect(&mut self, number: u64, waiter: ReqId) {
        let (waiter, answer) = (Some(waiter), None);
        self.sent.insert(number, Sent { waiter, answer });
    }

    /// Records an answer, and returns the reply to resume.
    pub fn answered(&mut self, number: u64, call: Call) -> Option<ReqId> {
        self.path.take_if(|path| *path == number);
        let sent = self.sent.get_mut(&number)?;
        sent.answer = Some(call);
        let waiter = sent.waiter;
        if waiter.is_none() {
            self.sent.remove(&number);
        }
        waiter
    }

    /// Takes the answer to request `number`, or gives up waiting for it.
    pub fn take_answer(&mut self, number: u64) -> Call {
        let answer = self.sent.get_mut(&number).and_then(|sent| {
            sent.waiter = None;
            sent.answer
        });
        if answer.is_some() {
            self.sent.remove(&number);
        }
        answer.unwrap_or(Call::Unknown)
    }
}
