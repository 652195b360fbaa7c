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

//! The connection to one fused process: dispatch, replies, and the mapping of inode numbers.
//!
//! A mount can show a subtree.  Its root then has the mount-local number 1; every other inode has
//! the same number in the mount as globally.

use super::{channel, Client};
use crate::env::task::spawn_thread;
use crate::fs::{dirent, inode};
use crate::store::read_error::fs_error;
use bytes::Bytes;
use common::fs::{Attr, FsError, InodeNo, ReqId};
use common::imsg::{Imsg, ImsgError};
use common::log_warnx;
use common::msg::{ChannelKind, FsRep, FusedToRaftd, RaftdToFused};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::sync::atomic::Ordering;
use std::sync::Arc;
use tokio::runtime::Handle;

impl Client {
    /// Starts a thread that serves one socket of this fused process, and detaches the mount when it
    /// closes.  A blocking read answers five times faster than one through the runtime's poller.
    pub(super) fn start(
        self: Arc<Self>,
        channel: ChannelKind,
        mut reader: channel::Reader,
    ) -> io::Result<()> {
        let runtime = Handle::current();
        spawn_thread(&format!("{channel:?}"), move || {
            let _inside = runtime.enter();
            if let Err(e) = self.serve(channel, &mut reader) {
                log_warnx!("mount {}: {e}", self.conf.point.display());
            }
            self.mounts.detach(&self);
        })?;
        Ok(())
    }

    /// Dispatches the messages of one channel until it closes.
    pub(super) fn serve(
        self: &Arc<Self>,
        channel: ChannelKind,
        reader: &mut channel::Reader,
    ) -> Result<(), ImsgError> {
        while let Some(imsg) = reader.recv_blocking()? {
            self.dispatch(imsg, channel);
        }
        Ok(())
    }

    /// Handles one message from fused.  `Fenced` confirms that the kernel has processed all cache
    /// invalidations up to that numbered fence.
    pub(super) fn dispatch(self: &Arc<Self>, imsg: Imsg<FusedToRaftd>, channel: ChannelKind) {
        match imsg.msg {
            FusedToRaftd::Req { id, cred, op } => {
                let bulk = Bytes::from(imsg.frame).slice(imsg.bulk_at..);
                self.request(id, cred, op, bulk, channel);
            }
            FusedToRaftd::ReqByPath { id, cred, op, seen } => {
                let bulk = Bytes::from(imsg.frame).slice(imsg.bulk_at..);
                self.request_by_path(id, cred, (op, seen), bulk, channel);
            }
            // raftd never revokes a descriptor: it restarts for a resync instead.
            FusedToRaftd::RevokeAck { ino } => {
                log_warnx!("dispatch_fused: unexpected IMSG_FS_REVOKE_ACK for {ino}");
            }
            FusedToRaftd::LockLostAck { ino, owner } => self.lock_lost_ack(ino, owner),
            FusedToRaftd::Fenced { number } => {
                self.fenced.send_if_modified(|last| {
                    let later = number > *last;
                    *last = number.max(*last);
                    later
                });
            }
            FusedToRaftd::CancelLock { id, ino } => self.cancel_lock(id, ino),
        }
    }

    pub(super) fn shutdown(&self) {
        self.control.shutdown();
        self.bulk.shutdown();
    }

    /// Sends a message on the control channel.
    pub(super) fn push(&self, msg: &RaftdToFused) {
        self.control.send(msg, None, Bytes::new());
    }

    pub(super) fn has_open(&self, ino: InodeNo) -> bool {
        self.open.lock().contains_key(&ino)
    }

    /// Whether fused may read backing files itself.  The mount options `strict` (a read barrier for
    /// each read) and `maxage` (a limit on staleness) need raftd to check every read.
    pub(super) fn reads_directly(&self) -> bool {
        !self.conf.strict && self.conf.maxage.is_none()
    }

    /// Maps a global inode number to the mount's.  None for the global root if the mount shows only
    /// a subtree.
    pub(super) fn to_local_ino(&self, ino: InodeNo) -> Option<InodeNo> {
        match self.root() {
            Some(root) if ino == root => Some(InodeNo::ROOT),
            _ => (ino != InodeNo::ROOT).then_some(ino),
        }
    }

    /// The global inode number of the mount's root, if it has been found.
    pub(super) fn root(&self) -> Option<InodeNo> {
        let root = self.root.load(Ordering::SeqCst);
        (root != 0).then_some(InodeNo(root))
    }

    /// Resolves the directory that this mount exports, and stores it as the mount's root.  If that
    /// is a change, the kernel's caches are invalidated.
    pub(super) fn find_root(&self) -> Result<InodeNo, FsError> {
        let meta = self.mounts.store.meta();
        let path = self.conf.subtree.as_os_str().as_bytes();
        let found = dirent::walk(&meta.read(), InodeNo::ROOT, path);
        let root = found.map_err(fs_error)?;
        self.known.lock().add(root);
        let was = self.root.swap(root.0, Ordering::SeqCst);
        // Check again: a removal before the root was set would have gone unnoticed.
        let attr = inode::getattr(&meta.read(), root);
        if attr.map_or(true, |attr| attr.nlink == 0) {
            self.root.store(0, Ordering::SeqCst);
            return Err(FsError::NotFound);
        }
        // Another thread may have set it already.
        if was != root.0 {
            let index = *self.mounts.applied.borrow();
            self.push(&RaftdToFused::InvalAll { index });
        }
        Ok(root)
    }

    /// Maps the mount's inode number to the global one.  They differ only for the root, since a
    /// mount may export a subdirectory.
    pub(super) fn to_global_ino(&self, ino: InodeNo) -> Result<InodeNo, FsError> {
        if ino != InodeNo::ROOT {
            // Refuse inodes that this client was never given, so that it stays in its subtree.
            return match self.known.lock().has(ino) {
                true => Ok(ino),
                false => Err(FsError::Stale),
            };
        }
        self.root().map_or_else(|| self.find_root(), Ok)
    }

    /// Prepares attributes for a reply: maps the inode number to the mount's, and records that the
    /// kernel knows the inode and needs its invalidations.  If it did not before, the attributes
    /// are read again, because a change since the caller read them has sent no invalidation.
    pub(super) fn to_local_attr(&self, mut attr: Attr) -> Attr {
        if self.known.lock().add(attr.ino) {
            let meta = self.mounts.store.meta();
            attr = inode::getattr(&meta.read_speculative(), attr.ino).unwrap_or(attr);
        }
        attr.ino = self.to_local_ino(attr.ino).unwrap_or(attr.ino);
        attr
    }

    /// Replies to request `id` with a result that is valid as of log index `index`.
    pub(super) fn reply(&self, id: ReqId, index: u64, result: Result<FsRep, FsError>) {
        self.reply_with(id, index, result, None, Bytes::new());
    }

    /// Replies without urgency, to a request that the kernel already considers complete.
    pub(super) fn reply_soon(&self, id: ReqId, index: u64, result: Result<FsRep, FsError>) {
        self.control.send_soon(&RaftdToFused::Rep {
            id,
            index,
            result,
            dirs: Vec::new(),
        });
    }

    /// Replies with a descriptor or with bulk data attached.  Data go on the bulk channel.
    pub(super) fn reply_with(
        &self,
        id: ReqId,
        index: u64,
        result: Result<FsRep, FsError>,
        fd: Option<OwnedFd>,
        bulk: Bytes,
    ) {
        let channel = match &result {
            Ok(FsRep::Data { .. }) => &self.bulk,
            _ => &self.control,
        };
        let rep = RaftdToFused::Rep {
            id,
            index,
            result,
            dirs: Vec::new(),
        };
        channel.send(&rep, fd, bulk);
    }

    /// Replies to a mutation of the directories `dirs`.  Their new attributes are included to save
    /// the kernel a getattr, except on a `strict` mount, which caches none.
    pub(super) fn reply_change(
        &self,
        id: ReqId,
        index: u64,
        result: Result<FsRep, FsError>,
        dirs: &[InodeNo],
    ) {
        let dirs = match &result {
            Ok(_) if !self.conf.strict => {
                let attrs = dirs.iter().map(|dir| self.getattr_global(*dir));
                attrs.filter_map(Result::ok).collect()
            }
            _ => Vec::new(),
        };
        let rep = RaftdToFused::Rep {
            id,
            index,
            result,
            dirs,
        };
        self.control.send(&rep, None, Bytes::new());
    }
}
