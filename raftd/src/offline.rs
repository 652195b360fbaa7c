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

//! Serves `dfsctl -D`, which executes raftd to read the data directory of a stopped node.
//!
//! | Descriptor | Use |
//! | --- | --- |
//! | stdin | a socket with the read requests of a dfsctl session |
//! | stdout | one line once the log is replayed: `ready`, `losses`, or an error message |
//! | stderr | the losses that belong to no file in a listing |

use crate::env::clock::unix_time;
use crate::fs::{identity, snapshot};
use crate::meta::Meta;
use crate::mount::snapshot::{ReadError, Source, answer};
use crate::space::listing::records;
use crate::store::fs_error;
use crate::store::salvage::offline::OfflineStore;
use bytes::Bytes;
use common::fs::{FsError, InodeNo, Time};
use common::imsg::Imsgbuf;
use common::msg::{FUSED_FRAME_MAX, FsOp, FsRep, FusedToRaftd, RaftdToFused};
use common::snapshot::{BackupOp, OpenSnapshot, OpenedSnapshot, encode, join_ino};
use std::io;
use std::os::fd::OwnedFd;

impl Source for OfflineStore {
    fn meta(&self) -> &Meta {
        &self.meta
    }

    fn read_verified(&self, ino: InodeNo, offset: u64, len: usize) -> io::Result<Option<Vec<u8>>> {
        self.read(ino, offset, len)
    }

    fn is_uncertain(&self, ino: InodeNo) -> bool {
        self.uncertain.contains(&ino)
    }
}

/// Answers the requests on `socket` in order, until dfsctl closes it.
pub fn serve(store: &OfflineStore, socket: OwnedFd) -> io::Result<()> {
    let mut channel = Imsgbuf::<RaftdToFused, FusedToRaftd>::new(socket, FUSED_FRAME_MAX);
    while let Some(imsg) = channel.recv_blocking().map_err(io::Error::other)? {
        let FusedToRaftd::Req { id, op, .. } = imsg.msg else {
            return Err(io::Error::other("unexpected message"));
        };
        let (result, bulk) = match respond(store, &op) {
            Ok((reply, bulk)) => (Ok(reply), bulk),
            Err(e) => (Err(e), Bytes::new()),
        };
        let index = store.index;
        let dirs = Vec::new();
        let reply = RaftdToFused::Rep {
            cache: Default::default(),
            id,
            index,
            result,
            dirs,
        };
        let composed = channel.compose(&reply, 0, None, &bulk);
        composed.map_err(io::Error::other)?;
        channel.flush_blocking()?;
    }
    Ok(())
}

/// Answers one request of dfsctl from the stopped node's store, with a reply and its bulk bytes.
/// Data that cannot be verified are an I/O error, since no peer can repair them here.
fn respond(store: &OfflineStore, op: &FsOp) -> Result<(FsRep, Bytes), FsError> {
    if let FsOp::OpenSnapshot(which) = op {
        let opened = open_snapshot(store, which)?;
        return Ok((FsRep::Snapshot(Box::new(opened)), Bytes::new()));
    }
    if let FsOp::Backup(BackupOp::ShowSnapshots) = op {
        let bulk = encode(&records(&store.meta.read()).map_err(fs_error)?)?;
        let len = bulk.len() as u32;
        return Ok((FsRep::Data { len, version: 0 }, bulk.into()));
    }
    answer(store, op).map_err(|e| match e {
        ReadError::Failed(e) => e,
        ReadError::Unverified { .. } => FsError::Io,
    })
}

/// Looks up the snapshot that dfsctl wants to read.  No snapshot can be taken offline, but nothing
/// changes either, so the live tree serves as a temporary one.
fn open_snapshot(store: &OfflineStore, which: &OpenSnapshot) -> Result<OpenedSnapshot, FsError> {
    let sec = unix_time().as_secs() as i64;
    let live = OpenedSnapshot {
        cluster: store.cluster.clone(),
        // Damage to this record must not prevent a backup.
        identity: identity::get(&store.meta.read()).unwrap_or(None),
        name: String::new(),
        index: store.index,
        time: Time { sec, nsec: 0 },
        root: InodeNo::ROOT,
    };
    let name = match which {
        OpenSnapshot::Existing(name) => name,
        OpenSnapshot::New(_) => return Err(FsError::ReadOnly),
        OpenSnapshot::Temporary => return Ok(live),
    };
    let found = snapshot::find(&store.meta.read(), name.as_bytes()).map_err(fs_error)?;
    let found = found.ok_or(FsError::NotFound)?;
    Ok(OpenedSnapshot {
        name: found.name,
        index: found.id,
        time: found.time,
        root: join_ino(found.slot, InodeNo::ROOT),
        ..live
    })
}
