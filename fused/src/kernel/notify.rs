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

//! The notifier threads, which send the queued invalidations (state/invalidate.rs) to Linux.
//!
//! To drop a page, the kernel waits for its writeback, or for a write that has locked it.  Those can
//! wait for a lease or a quorum up to the mount's timeout, and nothing interrupts the thread.  But
//! the pages of other locked files must be gone before a rival can have their locks
//! (ops/locks/lease.rs).  So further threads are started whenever all are blocked.

use super::raw::{expire_entry, inval_entry, inval_inode, prune, store_last_byte};
use crate::ops::Ops;
use crate::state::byte_ranges::ByteRanges;
use crate::state::invalidate::{EntryWork, INODE_THREADS, InodeInval, NO_NAME, UrgentInval};
use crate::util::spawn;
use common::fs::InodeNo;
use common::{log_debug, log_warn};
use std::fs::File;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread;
use std::time::Duration;

/// The most threads that may block on inodes.  Each takes four of the 65530 memory mappings that
/// Linux allows a process by default.
const BLOCKED_THREADS_MAX: usize = 10_000;
/// The pause after a thread could not be started.
const START_RETRY: Duration = Duration::from_secs(1);
const NO_THREAD: &str = "kernel: cannot start a thread: cached data may be outdated";

/// Probes for optional notifications and starts the threads.  Each can block in the kernel.  Those
/// that wait for the lock of an inode are separate, since its holder may wait for an invalidation.
pub(super) fn start_notifying(ops: &Arc<Ops>, raw: &Arc<File>) {
    match prune(raw, &[]) {
        Ok(()) => ops.can_prune.store(true, Ordering::Relaxed),
        Err(e) => log_debug!("kernel: no FUSE_NOTIFY_PRUNE ({e}): unused inodes stay in memory"),
    }
    let start = |name, notify: fn(&Arc<Ops>, &Arc<File>)| {
        let ops = ops.clone();
        let raw = raw.clone();
        spawn(name, move || {
            loop {
                notify(&ops, &raw);
            }
        });
    };
    for _ in 0..INODE_THREADS {
        start("inodes", |ops, raw| notify_inodes(ops, raw, true));
        start("inodes", |ops, raw| {
            let pass = |ino| drop(inval_entry(raw, ino, NO_NAME));
            ops.resume_replies(ops.invalidations.pass_inode_lock(pass));
        });
    }
    start("entries", |ops, raw| notify_entry(ops, raw));
    start("stalls", relieve_stall);
    start("stalls", start_urgent);
}

/// Starts a thread for the next invalidation that a READ waits for.  They cannot share threads: one
/// may block on the pages of a later READ, which waits for its own.
fn start_urgent(ops: &Arc<Ops>, raw: &Arc<File>) {
    let UrgentInval {
        ino,
        mut data,
        waiter,
    } = ops.invalidations.next_urgent();
    let shared = ops.clone();
    let raw = raw.clone();
    let started = thread::Builder::new().name("inodes".into()).spawn(move || {
        shared.invalidations.page_reads.skip_all(ino, &mut data);
        // The file is open, so this fails only after the unmount.
        let _ = drop_pages(&raw, ino, &data);
        shared.end_urgent_invalidation(ino, waiter);
    });
    if let Err(e) = started {
        log_warn!(e, "{NO_THREAD}");
        thread::sleep(START_RETRY);
    }
}

/// Invalidates the attributes of `ino`, and these `pages`.
fn drop_pages(raw: &File, ino: InodeNo, pages: &ByteRanges) -> io::Result<()> {
    if pages.is_empty() {
        return inval_inode(raw, ino, None);
    }
    let mut ranges = pages.iter();
    ranges.try_for_each(|range| inval_inode(raw, ino, Some(range)))
}

/// Waits until all threads for inodes are blocked, and then doubles their number.  A new thread
/// ends when it finds no work.
fn relieve_stall(ops: &Arc<Ops>, raw: &Arc<File>) {
    let stall = ops.invalidations.await_stall();
    let start = |number| {
        if number >= BLOCKED_THREADS_MAX {
            return Err(io::Error::other("too many are blocked"));
        }
        let ops = ops.clone();
        let raw = raw.clone();
        let builder = thread::Builder::new().name("inodes".into());
        builder.spawn(move || notify_inodes(&ops, &raw, false))?;
        Ok(())
    };
    let count = stall.queued.min(stall.blocked);
    if let Err(e) = (stall.blocked..stall.blocked + count).try_for_each(start) {
        log_warn!(e, "{NO_THREAD}");
        thread::sleep(START_RETRY);
    }
}

/// Sends inode invalidations: forever if `may_wait` is set, or else until none is left.
fn notify_inodes(ops: &Ops, raw: &File, may_wait: bool) {
    while let Some((ino, inval)) = ops.invalidations.next_inode(may_wait) {
        notify_inode(ops, raw, ino, inval);
    }
}

/// Sends an inode invalidation, and resumes the replies that waited for it.  ENOENT for a
/// known inode means that the kernel is still instantiating it, so the invalidation is retried.
fn notify_inode(ops: &Ops, raw: &File, ino: InodeNo, inval: InodeInval) {
    let mut result = Ok(());
    if ino != InodeNo::ROOT || ops.invalidations.has_root_attrs() {
        let mut stale = inval.data.clone();
        ops.invalidations.page_reads.skip_slow(ino, &mut stale);
        result = drop_pages(raw, ino, &stale);
    }
    if let (Ok(()), Some((size, last))) = (&result, inval.eof) {
        result = store_last_byte(raw, ino, size, last);
    }
    let not_found = result.is_err_and(|e| e.kind() == io::ErrorKind::NotFound);
    let must_retry = not_found && ino != InodeNo::ROOT && ops.take_retry(ino);
    let deferred = ops.invalidations.inode_done(ino, inval, must_retry);
    ops.note_inode_notified(ino);
    ops.note_file_notified(ino, must_retry);
    ops.resume_replies(deferred);
}

/// Sends the next `EntryWork` to the kernel, and resumes the replies that waited for it.
fn notify_entry(ops: &Ops, raw: &File) {
    // ENOENT only means that the name is not cached.
    let drop_name = |parent: InodeNo, name: &[u8]| drop(inval_entry(raw, parent, name));
    let expire_name = |parent: InodeNo, name: &[u8]| {
        if ops.can_expire() {
            drop(expire_entry(raw, parent, name))
        } else {
            drop_name(parent, NO_NAME)
        }
    };
    match ops.invalidations.next_entry() {
        EntryWork::Owner(ino) => ops.refresh_owner(ino, expire_name),
        EntryWork::Prune(count) => {
            if let Err(e) = prune(raw, &ops.prune_candidates(count)) {
                log_warn!(e, "kernel: cannot prune unused inodes");
                ops.can_prune.store(false, Ordering::Relaxed);
            }
        }
        EntryWork::Entry { parent, name, lost } => {
            let is_kept = ops.update_dentry(parent, &name, lost, drop_name, expire_name);
            ops.note_name_notified(parent, &name, is_kept);
            if ops.take_cached_listing(parent) {
                // This drops the cached listing.  ENOENT only means that the kernel lacks the
                // inode.
                let _ = inval_inode(raw, parent, Some(0..u64::MAX));
            }
        }
    }
    ops.resume_replies(ops.invalidations.entry_done());
}
