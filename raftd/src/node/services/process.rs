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

//! The channel to a service process, and the last status that it has sent.

use crate::env::net::{read_ready, readiness};
use crate::util::Mutex;
use common::imsg::{ImsgError, Imsgbuf, ReadStatus};
use common::msg::PARENT_FRAME_MAX;
use common::service::{RaftdToService, ServiceStatus};
use std::io;
use std::os::fd::OwnedFd;
use tokio::net::UnixStream;
use tokio::sync::watch;

pub struct Process {
    imsgbuf: Mutex<Imsgbuf<RaftdToService, ServiceStatus>>,
    socket: UnixStream,
    /// None until its first message.
    status: watch::Sender<Option<ServiceStatus>>,
}

impl Process {
    pub fn new(socket: OwnedFd) -> io::Result<Process> {
        Ok(Process {
            socket: readiness(&socket)?,
            imsgbuf: Mutex::new(Imsgbuf::new(socket, PARENT_FRAME_MAX)),
            status: watch::Sender::new(None),
        })
    }

    pub fn status(&self) -> Option<ServiceStatus> {
        *self.status.borrow()
    }

    pub fn subscribe(&self) -> watch::Receiver<Option<ServiceStatus>> {
        self.status.subscribe()
    }

    /// Sends `msg`, unless the process has left earlier ones unread.  Each message is repeated until
    /// the status shows its effect, and `receive` notices a broken channel.
    pub fn send(&self, msg: RaftdToService) {
        let mut imsgbuf = self.imsgbuf.lock();
        if imsgbuf.write().unwrap_or(false) && imsgbuf.compose(&msg, 0, None, &[]).is_ok() {
            let _ = imsgbuf.write();
        }
    }

    /// Reads the status messages until the process exits.
    pub async fn receive(&self) -> Result<(), ImsgError> {
        while read_ready(&self.socket, || self.imsgbuf.lock().read()).await? != ReadStatus::Closed {
            while let Some(imsg) = self.imsgbuf.lock().get()? {
                self.status.send_replace(Some(imsg.msg));
            }
        }
        Ok(())
    }
}
