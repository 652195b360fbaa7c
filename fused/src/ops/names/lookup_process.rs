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

//! Asks dfsd's lookup process on Linux (src/lookup/linux.rs).  fused works without it, but then
//! cannot follow renamed directories, nor tell a call by path from one by descriptor.

use crate::ops::{Ops, Ticket};
use crate::state::CacheMode;
use crate::util::{lock, spawn};
use common::log_warnx;
use common::lookup::{Call, Request, ANSWER_LEN, THREAD_TIMEOUT};
use common::sys::poll::{self, PollFlags};
use std::fs::File;
use std::io::{ErrorKind, Read};
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::Instant;

/// Fills `buffer` from a non-blocking socket.  Returns false at its end.
pub(in crate::ops) fn receive(mut socket: &File, mut buffer: &mut [u8]) -> bool {
    while !buffer.is_empty() {
        if poll::wait(socket.as_fd(), PollFlags::POLLIN, None).is_err() {
            return false;
        }
        match socket.read(buffer) {
            Ok(len @ 1..) => buffer = buffer.get_mut(len..).unwrap_or_default(),
            Err(e) if matches!(e.kind(), ErrorKind::Interrupted | ErrorKind::WouldBlock) => (),
            _ => return false,
        }
    }
    true
}

impl Ops {
    /// Starts the thread that reads from the lookup process, once INIT has shown which kind it is.
    pub fn start_lookups(self: &Arc<Self>) {
        let mut state = lock(&self.state);
        let (Some(socket), ops) = (state.names.open_parents.lookups(), self.clone()) else {
            return;
        };
        if state.cache_mode == CacheMode::Fused {
            let timer = self.clone();
            spawn("parents", move || timer.run_parent_timer());
            return spawn("lookups", move || ops.read_lookup_acks(socket));
        }
        let sender = std::mem::take(&mut state.names.open_parents).lookups();
        state.names.lookup_process.set_socket(sender);
        spawn("lookups", move || ops.read_lookup_answers(&socket));
    }

    fn read_lookup_answers(&self, socket: &File) {
        let mut answer = [0; ANSWER_LEN];
        while receive(socket, &mut answer) {
            let [number @ .., call] = answer;
            let (number, call) = (u64::from_ne_bytes(number), Call::decode(call));
            let waiter = lock(&self.state)
                .names
                .lookup_process
                .answered(number, call);
            self.resume_replies(Vec::from_iter(waiter));
        }
        lock(&self.state).names.lookup_process.set_socket(None);
        log_warnx!("lookup process: connection closed: continuing without it");
    }

    /// Sends `request` and passes the answer to `then`; `Call::Unknown` if none comes.  The wait
    /// takes the ID of `ticket`, so that the changes since that request are still remembered.
    pub(in crate::ops) fn ask_lookup_process(
        &self,
        request: Request,
        mut ticket: Ticket,
        then: impl FnOnce(&Ops, Call) + Send + 'static,
    ) {
        let mut state = lock(&self.state);
        let Some(number) = state.names.lookup_process.send(&request) else {
            drop(state);
            return then(self, Call::Unknown);
        };
        ticket.deadline = ticket.deadline.min(Instant::now() + THREAD_TIMEOUT);
        let waiter = self.defer_reply(&mut state, ticket, move |ops, _| {
            let call = lock(&ops.state).names.lookup_process.take_answer(number);
            then(ops, call);
        });
        state.names.lookup_process.expect(number, waiter);
    }
}
