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

//! What the kernel knows and holds of this mount: lookup counts, open files,
//! changes under way, errors not yet reported.  fused only; does no I/O but
//! for closing descriptors.

use super::backing::Backing;
use super::kernel_cache::KernelCache;
use super::pending::Pending;
use super::readahead::{FillId, ReadPlan, Readahead, READAHEAD_INODES_MAX};
use common::fs::ReqId;
use common::fs::{atime_due, Attr, Fh, InodeNo, Time, S_ISGID, S_ISUID};
use std::collections::{BTreeMap, VecDeque};
use std::ops::{Bound, Range};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

const S_IXGRP: u32 = 0o010;

/// With more inodes than this the kernel is asked to forget some: by itself it does so
/// only when it lacks memory, and each has a place here.
const KNOWN_MAX: usize = 200_000;

/// For each new one so many are looked at, and so many at a time: those that the kernel
/// cannot forget must not cost all others their place.
const PRUNE_PER_INODE: usize = 2;
const PRUNE_BATCH_MIN: usize = 256;

/// The user id that nobody has, chown(2).
const NOBODY: u32 = u32::MAX;

/// What an inode has while it is open or changing.
pub struct Active<W> {
    pub opens: u32,
    /// The open that made it.
    pub created_by: Option<Fh>,
    pub backing: Option<Arc<Backing>>,
    /// Its place in the clock, if it has a backing file.
    clock_slot: u64,
    /// Read since the clock hand last came by.
    referenced: bool,
    pub pending: Pending<W>,
    /// Pending writes that went over the control lane.
    pub control_writes: u32,
    readahead: Readahead,
}

impl<W> Default for Active<W> {
    fn default() -> Self {
        Active {
            opens: 0,
            created_by: None,
            backing: None,
            clock_slot: 0,
            referenced: false,
            pending: Pending::default(),
            control_writes: 0,
            readahead: Readahead::default(),
        }
    }
}

/// An inode that the kernel knows, or that is open or changing.
pub struct Inode<W> {
    nlookup: u64,
    /// Applied index of the newest attributes seen.
    index: u64,
    /// The version of the contents that the kernel's pages are of.
    pub version: Option<u64>,
    /// The mode that the kernel knows, of a file.
    mode: u32,
    /// The size, owner and group that the kernel knows, if it knows the inode.
    size: u64,
    owner: Option<u32>,
    group: Option<u32>,
    /// Another node has given it away.  By whom the kernel judges is not known
    /// from then on: it may not take the attributes that it is answered.
    owner_changed: bool,
    /// A directory of whose listing the kernel may keep something.
    pub listed: bool,
    /// What Linux may keep.
    pub kernel_cache: KernelCache,
    /// The directory in which the kernel has found it last, and if it is one
    /// itself by which name.
    parent: InodeNo,
    name: Box<[u8]>,
    /// Linux sends an OPEN for each descriptor of it, or there can be none.
    pub opens_are_visible: bool,
    /// A directory that has been removed.
    orphan: bool,
    /// Whether it has extended attributes, if that is known: by the newest
    /// attributes, and no change of others since.
    pub has_xattrs: Option<bool>,
    /// From this second on a read moves the time of access.
    atime_due: i64,
    last_ctime: Time,
    /// The ctime as it was when raftd was told of a read.
    reported_ctime: Option<Time>,
    /// What a kernel that keeps no attributes was told last, and whether it may
    /// be told again.
    last_attr: Option<Box<Attr>>,
    attr_valid: bool,
    /// That kernel has asked for the attributes since it forgot the inode.
    has_vnode: bool,
    active: Option<Box<Active<W>>>,
}

impl<W> Default for Inode<W> {
    fn default() -> Self {
        Inode {
            nlookup: 0,
            index: 0,
            version: None,
            mode: 0,
            size: 0,
            owner: None,
            group: None,
            owner_changed: false,
            listed: false,
            kernel_cache: KernelCache::new(),
            parent: InodeNo::ROOT,
            name: Box::default(),
            opens_are_visible: false,
            orphan: false,
            has_xattrs: None,
            atime_due: i64::MIN,
            last_ctime: Time::default(),
            reported_ctime: None,
            last_attr: None,
            attr_valid: false,
            has_vnode: false,
            active: None,
        }
    }
}

impl<W> Inode<W> {
    /// Takes note of attributes for the kernel; false if they are older than
    /// others before.
    pub fn record_sent(&mut self, attr: &Attr, index: u64) -> bool {
        self.mode = if attr.is_file() { attr.mode } else { 0 };
        self.update_atime_due(attr);
        self.size = attr.size;
        self.opens_are_visible = attr.is_file() || attr.is_symlink();
        self.owner = Some(attr.uid);
        self.group = Some(attr.gid);
        let newest = self.is_newest(index);
        self.index = self.index.max(index);
        newest
    }

    /// By which the kernel has judged what it asks now.
    pub fn owner(&self) -> Option<u32> {
        match self.owner_changed {
            true => Some(NOBODY),
            false => self.owner,
        }
    }

    pub fn group(&self) -> Option<u32> {
        self.group
    }

    /// Whether it is a file with the set-group-id bit that its group may not
    /// execute.
    pub fn is_sgid_without_exec(&self) -> bool {
        self.mode & (S_ISGID | S_IXGRP) == S_ISGID
    }

    pub fn set_owner_changed(&mut self) {
        self.owner_changed = true;
    }

    /// The kernel is told what it has asked for before that is so.
    pub fn record_accepted(&mut self, attr: &Attr) {
        self.owner = Some(attr.uid);
        self.group = Some(attr.gid);
    }

    pub fn size(&self) -> u64 {
        self.size
    }

    /// The kernel is told that bytes up to there are written.
    pub fn grow(&mut self, end: u64) {
        self.size = self.size.max(end);
    }

    /// Whether attributes as of that index are older than others before.
    pub fn is_newest(&self, index: u64) -> bool {
        index >= self.index
    }

    /// Takes note of attributes that the kernel is not given; true if it now
    /// believes in a set-user-id or set-group-id bit that is gone.
    pub fn record_unsent(&mut self, attr: &Attr, index: u64) -> bool {
        self.update_atime_due(attr);
        self.index = self.index.max(index);
        self.mode & !attr.mode & (S_ISUID | S_ISGID) != 0
    }

    fn update_atime_due(&mut self, attr: &Attr) {
        self.last_ctime = attr.ctime;
        self.atime_due = match atime_due(attr) {
            // raftd takes its time.
            i64::MIN if self.reported_ctime == Some(attr.ctime) => i64::MAX,
            due => due,
        };
    }

    /// Whether a read would move the time of access, as far as is known.
    pub fn is_atime_due(&self) -> bool {
        // What is known to be told of does not cost a look at the clock.
        match self.atime_due {
            i64::MIN => true,
            i64::MAX => false,
            due => {
                SystemTime::now() >= UNIX_EPOCH + Duration::from_secs(due.try_into().unwrap_or(0))
            }
        }
    }

    /// The same for one that is told of, and so is due no more.
    pub fn take_atime_due(&mut self) -> bool {
        let due = self.is_atime_due();
        if due {
            self.atime_due = i64::MAX;
            self.reported_ctime = Some(self.last_ctime);
        }
        due
    }

    /// What is known of the time of access is old.
    pub fn reset_atime(&mut self) {
        self.atime_due = i64::MIN;
    }

    /// The kernel is told that; and again until `clear`, if it may be `kept`.
    pub fn cache_attr(&mut self, attr: &Attr, valid: bool) {
        if valid || !self.attr_valid {
            self.last_attr = Some(Box::new(attr.clone()));
            self.attr_valid = valid;
        }
    }

    /// What is kept, unless a change under way makes it old.
    pub fn cached_attr(&self) -> Option<&Attr> {
        let changing = self
            .active
            .as_ref()
            .is_some_and(|active| active.pending.has_any());
        self.last_attr
            .as_deref()
            .filter(|_| self.attr_valid && !changing)
    }

    pub fn last_attr(&self) -> Option<&Attr> {
        self.last_attr.as_deref()
    }

    /// Whether this is the first GETATTR since the kernel forgot the inode.
    pub fn take_first_getattr(&mut self) -> bool {
        !std::mem::replace(&mut self.has_vnode, true)
    }

    /// Forgets what is kept: attributes and, with `bytes`, what was read ahead.
    pub fn clear_cache(&mut self, bytes: bool) {
        self.attr_valid = false;
        if let Some(active) = self.active.as_deref_mut().filter(|_| bytes) {
            active.readahead.clear();
        }
    }

    pub fn active(&mut self) -> &mut Active<W> {
        self.active.get_or_insert_default()
    }

    pub fn if_active(&mut self) -> Option<&mut Active<W>> {
        self.active.as_deref_mut()
    }
}

pub struct Inodes<W> {
    /// Boxed, and no hash table: what was many gives its memory back.
    table: BTreeMap<InodeNo, Box<Inode<W>>>,
    /// The last one that was looked at for something to forget, and how many are to be.
    prune_cursor: InodeNo,
    prune_due: usize,
    /// How many inodes the kernel has come to know.
    instantiations: u64,
    /// Inodes with a backing file, for the clock that finds one to close.
    clock: BTreeMap<u64, InodeNo>,
    last_slot: u64,
    /// Most backing files to hold.
    backing_max: usize,
    /// Inodes of which bytes were read ahead, the last one last.
    readahead_order: VecDeque<InodeNo>,
}

impl<W> Inodes<W> {
    pub fn new(backing_max: usize) -> Self {
        let root = Box::new(Inode {
            nlookup: 1,
            ..Inode::default()
        });
        Inodes {
            table: BTreeMap::from([(InodeNo::ROOT, root)]),
            prune_cursor: InodeNo::ROOT,
            prune_due: 0,
            instantiations: 0,
            clock: BTreeMap::new(),
            last_slot: 0,
            backing_max,
            readahead_order: VecDeque::new(),
        }
    }

    pub fn get(&mut self, ino: InodeNo) -> Option<&mut Inode<W>> {
        self.table.get_mut(&ino).map(Box::as_mut)
    }

    pub fn get_or_new(&mut self, ino: InodeNo) -> &mut Inode<W> {
        self.table.entry(ino).or_default()
    }

    pub fn if_active(&mut self, ino: InodeNo) -> Option<&mut Active<W>> {
        self.table.get_mut(&ino)?.if_active()
    }

    pub fn has_pending(&mut self, ino: InodeNo) -> bool {
        self.if_active(ino)
            .is_some_and(|active| active.pending.has_any())
    }

    /// See `Pending::wait`.
    pub fn wait_pending(
        &mut self,
        ino: InodeNo,
        range: Option<Range<u64>>,
        wake: W,
    ) -> Result<(), W> {
        match self.if_active(ino) {
            Some(active) => active.pending.wait(range, wake),
            None => Err(wake),
        }
    }

    /// See `Pending::end`.
    pub fn end_pending(&mut self, ino: InodeNo, id: ReqId) -> Vec<W> {
        self.if_active(ino)
            .map_or(Vec::new(), |active| active.pending.end(id))
    }

    /// Counts a lookup; to be called before the kernel is answered.
    pub fn looked_up(&mut self, ino: InodeNo, parent: InodeNo) -> &mut Inode<W> {
        if !self.is_known(ino) {
            self.instantiations += 1;
            let count = self.instantiations;
            self.get_or_new(ino).kernel_cache.renew(count);
            if self.table.len() > KNOWN_MAX {
                self.prune_due += PRUNE_PER_INODE;
            }
        }
        let inode = self.get_or_new(ino);
        inode.nlookup += 1;
        inode.parent = parent;
        inode
    }

    /// True if it is one that was to be kept until then.
    pub fn forget(&mut self, ino: InodeNo, nlookup: u64) -> bool {
        let Some(inode) = self.table.get_mut(&ino) else {
            return false;
        };
        inode.nlookup = inode.nlookup.saturating_sub(nlookup);
        inode.has_vnode = false;
        inode.owner_changed &= inode.nlookup > 0;
        let over = inode.nlookup == 0 && std::mem::take(&mut inode.orphan);
        self.drop_if_unused(ino);
        over
    }

    /// A directory without a name, to be kept until the kernel forgets it; false
    /// if it has.
    pub fn keep_orphan(&mut self, ino: InodeNo) -> bool {
        let known = self.is_known(ino);
        if known {
            self.get_or_new(ino).orphan = true;
        }
        known
    }

    /// The directory by which the kernel has come to the inode; and the name, of
    /// a directory.
    pub fn parent_of(&self, ino: InodeNo) -> Option<(InodeNo, &[u8])> {
        let inode = self.table.get(&ino).filter(|_| ino != InodeNo::ROOT);
        inode.map(|inode| (inode.parent, &*inode.name))
    }

    pub fn set_dir_name(&mut self, ino: InodeNo, name: &[u8]) {
        if let Some(inode) = self.table.get_mut(&ino) {
            inode.name = name.into();
        }
    }

    pub fn is_orphan(&self, ino: InodeNo) -> bool {
        self.table.get(&ino).is_some_and(|inode| inode.orphan)
    }

    /// Whether the kernel has been given the inode; it is born with the root.
    pub fn is_known(&self, ino: InodeNo) -> bool {
        ino == InodeNo::ROOT || self.table.get(&ino).is_some_and(|i| i.nlookup > 0)
    }

    /// Among how many something is to be looked for that the kernel can forget; told once.
    pub fn prune_due(&mut self) -> Option<usize> {
        let is_due = self.prune_due >= PRUNE_BATCH_MIN;
        is_due.then(|| std::mem::take(&mut self.prune_due))
    }

    /// Of the next so many those that are not open or changing.
    pub fn prune_candidates(&mut self, count: usize) -> Vec<InodeNo> {
        let after = (Bound::Excluded(self.prune_cursor), Bound::Unbounded);
        let next: Vec<_> = self.table.range(after).take(count).collect();
        let last = next.last().filter(|_| next.len() == count);
        let cursor = last.map_or(InodeNo::ROOT, |(ino, _)| **ino);
        let idle = next.iter().filter(|(_, inode)| inode.active.is_none());
        let idle = idle.map(|(ino, _)| **ino).collect();
        self.prune_cursor = cursor;
        idle
    }

    /// All that the kernel has been given, and of them those listed.
    pub fn invalidate_all(&mut self) -> (Vec<InodeNo>, Vec<InodeNo>) {
        let mut known = vec![InodeNo::ROOT];
        let mut listed = Vec::new();
        for (ino, inode) in &mut self.table {
            inode.version = None;
            inode.has_xattrs = None;
            inode.kernel_cache.remote_change(Some(0));
            inode.kernel_cache.begin_notify(Some(0));
            if inode.nlookup > 0 && *ino != InodeNo::ROOT {
                known.push(*ino);
            }
            if inode.listed {
                listed.push(*ino);
            }
        }
        (known, listed)
    }

    /// Takes note of attributes for the kernel, of what it knows.
    pub fn cache_attr(&mut self, attr: &Attr, valid: bool) {
        let known = self.is_known(attr.ino);
        if known {
            self.get_or_new(attr.ino).cache_attr(attr, valid);
        }
    }

    pub fn clear_cache(&mut self, ino: InodeNo, bytes: bool) {
        if let Some(inode) = self.table.get_mut(&ino) {
            inode.clear_cache(bytes);
        }
    }

    pub fn clear_all_caches(&mut self, bytes: bool) {
        self.table
            .values_mut()
            .for_each(|inode| inode.clear_cache(bytes));
    }

    /// How to answer a READ for a kernel that does not read ahead.
    pub fn plan_read(&mut self, ino: InodeNo, offset: u64, size: u32) -> ReadPlan {
        let active = self.if_active(ino);
        // Half of a change must not be kept.
        match active.filter(|active| active.opens > 0 && !active.pending.has_any()) {
            Some(active) => active.readahead.plan(offset, size),
            None => ReadPlan::Bypass,
        }
    }

    /// What was read ahead; for the latest of many the oldest are dropped.
    pub fn fill_readahead(&mut self, ino: InodeNo, fill_id: FillId, offset: u64, bytes: &[u8]) {
        let active = self.if_active(ino);
        if !active.is_some_and(|active| active.readahead.filled(fill_id, offset, bytes)) {
            return;
        }
        self.readahead_order.retain(|other| *other != ino);
        self.readahead_order.push_back(ino);
        while self.readahead_order.len() > READAHEAD_INODES_MAX {
            let oldest = self.readahead_order.pop_front();
            if let Some(active) = oldest.and_then(|ino| self.if_active(ino)) {
                active.readahead.clear();
            }
        }
    }

    /// Drops what nothing needs any more.
    pub fn drop_if_unused(&mut self, ino: InodeNo) {
        let Some(inode) = self.table.get_mut(&ino) else {
            return;
        };
        if let Some(active) = inode.active.as_deref_mut() {
            if active.opens == 0 {
                active.readahead.clear();
                if active.backing.take().is_some() {
                    self.clock.remove(&active.clock_slot);
                }
            }
            if active.opens == 0 && !active.pending.has_any() {
                inode.active = None;
            }
        }
        // The root's attributes are asked for with each path.
        let valid = ino == InodeNo::ROOT && inode.last_attr.is_some();
        if inode.nlookup == 0 && inode.active.is_none() && !valid {
            self.table.remove(&ino);
        }
    }

    /// Keeps the backing file of an open inode, and for that closes another
    /// which was not read for long if there are too many.
    pub fn set_backing(&mut self, ino: InodeNo, backing: Arc<Backing>) {
        let Some(active) = self.if_active(ino).filter(|active| active.opens > 0) else {
            return;
        };
        active.referenced = true;
        if active.backing.replace(backing).is_none() {
            self.append_to_clock(ino);
            self.evict_backing();
        }
        debug_assert!(self.clock.len() <= self.backing_max);
    }

    /// Last in the clock.
    fn append_to_clock(&mut self, ino: InodeNo) {
        self.last_slot += 1;
        let slot = self.last_slot;
        if let Some(active) = self.if_active(ino) {
            active.clock_slot = slot;
            self.clock.insert(slot, ino);
        }
    }

    fn evict_backing(&mut self) {
        while self.clock.len() > self.backing_max {
            let Some((_, ino)) = self.clock.pop_first() else {
                return;
            };
            let Some(active) = self.if_active(ino) else {
                continue;
            };
            if std::mem::take(&mut active.referenced) {
                self.append_to_clock(ino);
            } else {
                active.backing = None;
            }
        }
    }

    /// The backing file to read from.
    pub fn backing(&mut self, ino: InodeNo) -> Option<Arc<Backing>> {
        let active = self.if_active(ino)?;
        active.referenced = true;
        active.backing.clone()
    }

    /// Its bytes have changed from there on, and it may be shorter.
    pub fn invalidate_checksums(&mut self, ino: InodeNo, from: Option<u64>) {
        let backing = self
            .if_active(ino)
            .and_then(|active| active.backing.as_ref());
        if let Some((backing, from)) = backing.zip(from) {
            backing.invalidate(from);
        }
    }

    pub fn invalidate_all_checksums(&mut self) {
        let backed: Vec<InodeNo> = self.clock.values().copied().collect();
        backed
            .into_iter()
            .for_each(|ino| self.invalidate_checksums(ino, Some(0)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use common::fs::ReqId;

    #[test]
    fn inodes_live_while_somebody_knows_them() {
        let mut inodes: Inodes<()> = Inodes::new(8);
        let ino = InodeNo(2);
        assert!(inodes.is_known(InodeNo::ROOT));
        inodes.looked_up(ino, InodeNo::ROOT);
        inodes.looked_up(ino, InodeNo::ROOT);
        inodes.forget(ino, 1);
        assert!(inodes.is_known(ino));
        inodes.get_or_new(ino).active().opens = 1;
        inodes.forget(ino, 5);
        assert!(!inodes.is_known(ino));
        assert!(inodes.if_active(ino).is_some());
        inodes
            .get_or_new(ino)
            .active()
            .pending
            .begin(ReqId(1), 0..1);
        inodes.get_or_new(ino).active().opens = 0;
        inodes.drop_if_unused(ino);
        assert!(inodes.if_active(ino).is_some(), "a change is under way");
        inodes.get_or_new(ino).active().pending.end(ReqId(1));
        inodes.drop_if_unused(ino);
        assert!(inodes.get(ino).is_none());
    }

    #[test]
    fn the_hand_comes_by_all_that_are_idle() {
        let mut inodes: Inodes<()> = Inodes::new(8);
        for ino in 2..=6 {
            inodes.looked_up(InodeNo(ino), InodeNo::ROOT);
        }
        inodes.get_or_new(InodeNo(3)).active().opens = 1;
        let mut next = || {
            inodes
                .prune_candidates(3)
                .iter()
                .map(|ino| ino.0)
                .collect::<Vec<_>>()
        };
        assert_eq!(
            [next(), next(), next()],
            [vec![2, 4], vec![5, 6], vec![2, 4]]
        );
    }

    #[test]
    fn attributes_are_kept_for_what_is_known() {
        let mut inodes: Inodes<()> = Inodes::new(8);
        let attr = |ino| Attr {
            ino,
            ..Attr::default()
        };
        let ino = InodeNo(2);
        inodes.cache_attr(&attr(ino), true);
        assert!(inodes.get(ino).is_none(), "never looked up");
        inodes.looked_up(ino, InodeNo::ROOT);
        inodes.cache_attr(&attr(ino), true);
        inodes.cache_attr(&attr(InodeNo::ROOT), true);
        assert!(inodes.get(ino).unwrap().cached_attr().is_some());
        inodes
            .get_or_new(ino)
            .active()
            .pending
            .begin(ReqId(1), 0..1);
        assert!(
            inodes.get(ino).unwrap().cached_attr().is_none(),
            "it changes"
        );
        inodes.get_or_new(ino).active().pending.end(ReqId(1));
        assert!(inodes.get(ino).unwrap().cached_attr().is_some());
        inodes.clear_cache(ino, false);
        assert!(inodes.get(ino).unwrap().cached_attr().is_none());
        inodes.drop_if_unused(InodeNo::ROOT);
        assert!(inodes.get(InodeNo::ROOT).is_some());
        inodes.clear_all_caches(true);
        assert!(inodes.get(InodeNo::ROOT).unwrap().cached_attr().is_none());
    }

    /// Whatever it is answered, until it has forgotten the inode.
    #[test]
    fn who_judged_by_an_owner_that_was() {
        let mut inodes: Inodes<()> = Inodes::new(8);
        let ino = InodeNo(2);
        let attr = |uid| Attr {
            ino,
            uid,
            ..Attr::default()
        };
        inodes
            .looked_up(ino, InodeNo::ROOT)
            .record_sent(&attr(1000), 1);
        assert_eq!(inodes.get_or_new(ino).owner(), Some(1000));
        for uid in [0, 1000, 0] {
            inodes.get_or_new(ino).record_sent(&attr(uid), 2);
            inodes.get_or_new(ino).set_owner_changed();
            assert_eq!(inodes.get_or_new(ino).owner(), Some(NOBODY));
            inodes.get_or_new(ino).record_sent(&attr(uid), 3);
            assert_eq!(inodes.get_or_new(ino).owner(), Some(NOBODY));
        }
        inodes.get_or_new(ino).active().opens = 1;
        inodes.forget(ino, 1);
        inodes
            .looked_up(ino, InodeNo::ROOT)
            .record_sent(&attr(7), 4);
        assert_eq!(inodes.get_or_new(ino).owner(), Some(7));
    }

    #[test]
    fn a_read_is_told_once() {
        let time = |sec| Time { sec, nsec: 0 };
        let mut inode: Inode<()> = Inode::default();
        let mut attr = Attr {
            ctime: time(5),
            ..Attr::default()
        };
        assert!(inode.record_sent(&attr, 1));
        assert!(inode.is_atime_due() && inode.take_atime_due());
        assert!(!inode.take_atime_due());
        // The same once more, since the entry is not there yet.
        inode.record_unsent(&attr, 1);
        assert!(!inode.take_atime_due());
        attr.ctime = time(6);
        inode.record_unsent(&attr, 2);
        assert!(inode.take_atime_due());
        inode.reset_atime();
        assert!(inode.take_atime_due());
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
        attr.atime = time(now.as_secs() as i64 - 100);
        inode.record_sent(&attr, 3);
        assert!(!inode.is_atime_due());
        attr.atime = time(now.as_secs() as i64 - 90_000);
        inode.record_sent(&attr, 4);
        assert!(inode.take_atime_due(), "a day old");
    }

    #[test]
    fn few_inodes_have_bytes_waiting() {
        let mut inodes: Inodes<()> = Inodes::new(8);
        let all: Vec<_> = (2..READAHEAD_INODES_MAX as u64 + 3).map(InodeNo).collect();
        assert_eq!(
            inodes.plan_read(all[0], 0, 100),
            ReadPlan::Bypass,
            "not open"
        );
        for ino in &all {
            inodes.get_or_new(*ino).active().opens = 1;
            let ReadPlan::Fill(fill_id) = inodes.plan_read(*ino, 0, 100) else {
                panic!("inode {ino}");
            };
            inodes.fill_readahead(*ino, fill_id, 0, &[1; 100]);
        }
        let mut has = |ino| matches!(inodes.plan_read(ino, 0, 100), ReadPlan::Hit(..));
        assert!(!has(all[0]));
        assert!(all[1..].iter().all(|ino| has(*ino)));
        inodes
            .get_or_new(all[1])
            .active()
            .pending
            .begin(ReqId(1), 0..1);
        assert_eq!(inodes.plan_read(all[1], 0, 100), ReadPlan::Bypass);
    }

    #[test]
    fn older_attributes_are_known_as_such() {
        let mut inode: Inode<()> = Inode::default();
        let mut attr = Attr {
            mode: 0o104755,
            ..Attr::default()
        };
        assert!(inode.record_sent(&attr, 5));
        assert!(!inode.record_sent(&attr, 4));
        assert!(inode.record_sent(&attr, 5));
        attr.mode = 0o100755;
        assert!(
            inode.record_unsent(&attr, 6),
            "the kernel still believes in the bit"
        );
        assert!(!inode.record_sent(&attr, 5));
        assert!(!inode.record_unsent(&attr, 7));
    }
}
