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

//! A relay between a fused and a real raftd.  It records messages, and can end the connection for
//! raftd while fused does not notice.

#![forbid(unsafe_code)]

use crate::channel_pair;
use common::fs::InodeNo;
use common::imsg::{ImsgReader, ImsgWriter, Imsgbuf, Message};
use common::msg::{BULK_BUF, FUSED_FRAME_MAX, FsOp, FsRep, FusedToRaftd, RaftdToFused};
use std::net::Shutdown;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

#[derive(Default)]
struct Record {
    requests: Vec<FsOp>,
    lease_end: Duration,
    /// The inode of each reply whose attributes fused may cache for as long as the lease lasts.
    grants: Vec<InodeNo>,
}

#[derive(Default)]
pub struct Relay {
    to_raftd: Vec<UnixStream>,
    to_fused: Vec<UnixStream>,
    record: Arc<Mutex<Record>>,
}

/// Records and forwards messages until their sender closes.  They are lost if their receiver has.
fn forward<M: Message + Send + 'static>(
    mut from: ImsgReader<M>,
    mut to: ImsgWriter<M>,
    record: impl Fn(&M) + Send + 'static,
) {
    thread::spawn(move || {
        while let Ok(Some(mut imsg)) = from.recv_blocking() {
            record(&imsg.msg);
            let fd = imsg.fd.take();
            if to.compose(&imsg.msg, imsg.peerid, fd, imsg.bulk()).is_ok() {
                let _ = to.flush_blocking();
            }
        }
    });
}

fn open<Tx: Message, Rx: Message>(socket: OwnedFd) -> (ImsgReader<Rx>, ImsgWriter<Tx>) {
    let mut channel = Imsgbuf::new(socket, FUSED_FRAME_MAX);
    channel.allow_fdpass();
    channel.into_split()
}

fn shut_down(sockets: &[UnixStream]) {
    for socket in sockets {
        let _ = socket.shutdown(Shutdown::Both);
    }
}

impl Relay {
    /// Takes fused's end of a channel to raftd, and returns the socket for fused to use instead.
    pub fn insert(&mut self, socket: OwnedFd) -> OwnedFd {
        let (ours, theirs) = channel_pair(BULK_BUF);
        self.to_raftd.push(socket.try_clone().unwrap().into());
        self.to_fused.push(ours.try_clone().unwrap().into());
        let (from_raftd, to_raftd) = open(socket);
        let (from_fused, to_fused) = open(ours);
        let record = self.record.clone();
        forward(from_fused, to_raftd, move |msg| {
            if let FusedToRaftd::Req { op, .. } = msg {
                record.lock().unwrap().requests.push(op.clone());
            }
        });
        let record = self.record.clone();
        forward(from_raftd, to_fused, move |msg| match msg {
            RaftdToFused::CacheLease { until } => record.lock().unwrap().lease_end = *until,
            RaftdToFused::Rep {
                result: Ok(FsRep::Attr(attr) | FsRep::Entry { attr, .. }),
                cache,
                ..
            } if cache.contents => record.lock().unwrap().grants.push(attr.ino),
            _ => (),
        });
        theirs
    }

    /// The number of requests of fused so far that satisfy `is_counted`.
    pub fn count(&self, is_counted: impl Fn(&FsOp) -> bool) -> usize {
        let record = self.record.lock().unwrap();
        record.requests.iter().filter(|op| is_counted(op)).count()
    }

    /// Whether raftd has let fused cache all attributes of this inode.
    pub fn has_granted(&self, ino: u64) -> bool {
        self.record.lock().unwrap().grants.contains(&InodeNo(ino))
    }

    /// The end of the read lease as fused was last told, on the boot clock.
    pub fn lease_end(&self) -> Duration {
        self.record.lock().unwrap().lease_end
    }

    /// Ends the connection for raftd only.
    pub fn cut(&self) {
        shut_down(&self.to_raftd);
    }

    /// Lets fused notice the `cut`.
    pub fn close(&self) {
        shut_down(&self.to_fused);
    }
}
