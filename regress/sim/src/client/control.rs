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

//! A connection to the control socket that passes a descriptor or stays open, as for dfsctl lock.

use super::{Error, Result};
use crate::host::Host;
use common::ctl::{CTL_FRAME_MAX, CtlRep, CtlReq};
use common::imsg::{Imsgbuf, ReadStatus};
use std::os::fd::OwnedFd;
use std::time::Duration;

pub struct Control(Imsgbuf<CtlReq, CtlRep>);

impl Control {
    pub fn send(host: &Host, request: &CtlReq, fd: Option<OwnedFd>) -> Result<Control> {
        let socket = host.control().or(Err(Error::NotExecuted))?;
        let mut channel = Imsgbuf::new(socket, CTL_FRAME_MAX);
        channel.allow_fdpass();
        let mut control = Control(channel);
        control.send_more(request, fd)?;
        Ok(control)
    }

    pub fn send_more(&mut self, request: &CtlReq, fd: Option<OwnedFd>) -> Result {
        self.0.compose(request, 0, fd, &[]).expect("compose");
        self.0.flush_blocking().or(Err(Error::NotExecuted))
    }

    /// The next reply; None if raftd is silent for `limit`, and an error if it has disconnected.
    pub fn receive(&mut self, limit: Duration) -> Result<Option<CtlRep>> {
        loop {
            if let Some(imsg) = self.0.get().or(Err(Error::Indeterminate))? {
                return Ok(Some(imsg.msg));
            }
            if !self.0.wait_readable(Some(limit)).expect("poll") {
                return Ok(None);
            }
            if let Ok(ReadStatus::Closed) | Err(_) = self.0.read() {
                return Err(Error::Indeterminate);
            }
        }
    }
}
