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
use super::kernel_cache::Given;
use super::pending::Pending;
use super::readahead::{Ahead, Plan, Round, AHEADS_MAX};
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
const CROWD: usize = 2;
const CROWD_MIN: usize = 256;

/// The user id that nobody has, chown(2).
const NOBODY: u32 = u32::MAX;

/// What an inode has while it is open or changing.
pub struct Busy<W> {
    pub opens: u32,
    /// The open that made it.
    pub made: Option<Fh>,
    pub backing: Option<Arc<Backing>>,
    /// Its place in the clock, if it has a backing file.
    place: u64,
    /// Read since the clock hand last came by.
    used: bool,
    pub pending: Pending<W>,
    /// Pending writes that went over the control lane.
    pub quick: u32,
    ahead: Ahead,
}

impl<W> Default for Busy<W> {
    fn default() -> Self {
        Busy {
            opens: 0,
            made: None,
            backing: None,
            place: 0,
            used: false,
            pending: Pending::default(),
            quick: 0,
            ahead: Ahead::default(),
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
    given_away: bool,
    /// A directory of whose listing the kernel may keep something.
    pub listed: bool,
    /// What Linux may keep.
    pub given: Given,
    /// The directory in which the kernel has found it last, and if it is one
    /// itself by which name.
    parent: InodeNo,
    name: Box<[u8]>,
    /// Linux sends an OPEN for each descriptor of it, or there can be none.
    pub opens_are_told: bool,
    /// A directory that has been removed.
    orphan: bool,
    /// Whether it has extended attributes, if that is known: by the newest
    /// attributes, and no change of others since.
    pub xattrs: Option<bool>,
    /// From this second on a read moves the time of access.
    access_due: i64,
    access_ctime: Time,
    /// The ctime as it was when raftd was told of a read.
    access_told: Option<Time>,
    /// What a kernel that keeps no attributes was told last, and whether it may
    /// be told again.
    told: Option<Box<Attr>>,
    keeps: bool,
    /// That kernel has asked for the attributes since it forgot the inode.
    has_vnode: bool,
    busy: Option<Box<Busy<W>>>,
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
            given_away: false,
            listed: false,
            given: Given::new(),
            parent: InodeNo::ROOT,
            name: Box::default(),
            opens_are_told: false,
            orphan: false,
            xattrs: None,
            access_due: i64::MIN,
            access_ctime: Time::default(),
            access_told: None,
            told: None,
            keeps: false,
            has_vnode: false,
            busy: None,
        }
    }
}

impl<W> Inode<W> {
    /// Takes note of attributes for the kernel; false if they are older than
    /// others before.
    pub fn show(&mut self, attr: &Attr, index: u64) -> bool {
        self.mode = if attr.is_file() { attr.mode } else { 0 };
        self.see_access(attr);
        self.size = attr.size;
        self.opens_are_told = attr.is_file() || attr.is_symlink();
        self.owner = Some(attr.uid);
        self.group = Some(attr.gid);
        let newest = self.is_newest(index);
        self.index = self.index.max(index);
        newest
    }

    /// By which the kernel has judged what it asks now.
    pub fn owner(&self) -> Option<u32> {
        match self.given_away {
            true => Some(NOBODY),
            false => self.owner,
        }
    }

    pub fn group(&self) -> Option<u32> {
        self.group
    }

    /// Whether it is a file with the set-group-id bit that its group may not
    /// execute.
    pub fn is_no_program(&self) -> bool {
        self.mode & (S_ISGID | S_IXGRP) == S_ISGID
    }

    pub fn give_away(&mut self) {
        self.given_away = true;
    }

    /// The kernel is told what it has asked for before that is so.
    pub fn foresee(&mut self, attr: &Attr) {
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
    pub fn note(&mut self, attr: &Attr, index: u64) -> bool {
        self.see_access(attr);
        self.index = self.index.max(index);
        self.mode & !attr.mode & (S_ISUID | S_ISGID) != 0
    }

    fn see_access(&mut self, attr: &Attr) {
        self.access_ctime = attr.ctime;
        self.access_due = match atime_due(attr) {
            // raftd takes its time.
            i64::MIN if self.access_told == Some(attr.ctime) => i64::MAX,
            due => due,
        };
    }

    /// Whether a read would move the time of access, as far as is known.
    pub fn is_access_due(&self) -> bool {
        // What is known to be told of does not cost a look at the clock.
        match self.access_due {
            i64::MIN => true,
            i64::MAX => false,
            due => {
                SystemTime::now() >= UNIX_EPOCH + Duration::from_secs(due.try_into().unwrap_or(0))
            }
        }
    }

    /// The same for one that is told of, and so is due no more.
    pub fn take_access(&mut self) -> bool {
        let due = self.is_access_due();
        if due {
            self.access_due = i64::MAX;
            self.access_told = Some(self.access_ctime);
        }
        due
    }

    /// What is known of the time of access is old.
    pub fn forget_access(&mut self) {
        self.access_due = i64::MIN;
    }

    /// The kernel is told that; and again until `clear`, if it may be `kept`.
    pub fn tell(&mut self, attr: &Attr, kept: bool) {
        if kept || !self.keeps {
            self.told = Some(Box::new(attr.clone()));
            self.keeps = kept;
        }
    }

    /// What is kept, unless a change under way makes it old.
    pub fn kept(&self) -> Option<&Attr> {
        let changing = self.busy.as_ref().is_some_and(|busy| busy.pending.is_any());
        self.told.as_deref().filter(|_| self.keeps && !changing)
    }

    pub fn told(&self) -> Option<&Attr> {
        self.told.as_deref()
    }

    /// Whether this is the first GETATTR since the kernel forgot the inode.
    pub fn first_look(&mut self) -> bool {
        !std::mem::replace(&mut self.has_vnode, true)
    }

    /// Forgets what is kept: attributes and, with `bytes`, what was read ahead.
    pub fn clear(&mut self, bytes: bool) {
        self.keeps = false;
        if let Some(busy) = self.busy.as_deref_mut().filter(|_| bytes) {
            busy.ahead.clear();
        }
    }

    pub fn busy(&mut self) -> &mut Busy<W> {
        self.busy.get_or_insert_default()
    }

    pub fn if_busy(&mut self) -> Option<&mut Busy<W>> {
        self.busy.as_deref_mut()
    }
}

pub struct Inodes<W> {
    /// Boxed, and no hash table: what was many gives its memory back.
    table: BTreeMap<InodeNo, Box<Inode<W>>>,
    /// The last one that was looked at for something to forget, and how many are to be.
    hand: InodeNo,
    crowd: usize,
    /// How many inodes the kernel has come to know.
    births: u64,
    /// Inodes with a backing file, for the clock that finds one to close.
    clock: BTreeMap<u64, InodeNo>,
    last_place: u64,
    /// Most backing files to hold.
    cap: usize,
    /// Inodes of which bytes were read ahead, the last one last.
    aheads: VecDeque<InodeNo>,
}

impl<W> Inodes<W> {
    pub fn new(cap: usize) -> Self {
        let root = Box::new(Inode {
            nlookup: 1,
            ..Inode::default()
        });
        Inodes {
            table: BTreeMap::from([(InodeNo::ROOT, root)]),
            hand: InodeNo::ROOT,
            crowd: 0,
            births: 0,
            clock: BTreeMap::new(),
            last_place: 0,
            cap,
            aheads: VecDeque::new(),
        }
    }

    pub fn get(&mut self, ino: InodeNo) -> Option<&mut Inode<W>> {
        self.table.get_mut(&ino).map(Box::as_mut)
    }

    pub fn get_or_new(&mut self, ino: InodeNo) -> &mut Inode<W> {
        self.table.entry(ino).or_default()
    }

    pub fn if_busy(&mut self, ino: InodeNo) -> Option<&mut Busy<W>> {
        self.table.get_mut(&ino)?.if_busy()
    }

    pub fn has_pending(&mut self, ino: InodeNo) -> bool {
        self.if_busy(ino).is_some_and(|busy| busy.pending.is_any())
    }

    /// See `Pending::wait`.
    pub fn wait_pending(
        &mut self,
        ino: InodeNo,
        range: Option<Range<u64>>,
        wake: W,
    ) -> Result<(), W> {
        match self.if_busy(ino) {
            Some(busy) => busy.pending.wait(range, wake),
            None => Err(wake),
        }
    }

    /// See `Pending::end`.
    pub fn end_pending(&mut self, ino: InodeNo, id: ReqId) -> Vec<W> {
        self.if_busy(ino)
            .map_or(Vec::new(), |busy| busy.pending.end(id))
    }

    /// Counts a lookup; to be called before the kernel is answered.
    pub fn looked_up(&mut self, ino: InodeNo, parent: InodeNo) -> &mut Inode<W> {
        if !self.is_known(ino) {
            self.births += 1;
            let births = self.births;
            self.get_or_new(ino).given.renew(births);
            if self.table.len() > KNOWN_MAX {
                self.crowd += CROWD;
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
        inode.given_away &= inode.nlookup > 0;
        let over = inode.nlookup == 0 && std::mem::take(&mut inode.orphan);
        self.tidy(ino);
        over
    }

    /// A directory without a name, to be kept until the kernel forgets it; false
    /// if it has.
    pub fn orphan(&mut self, ino: InodeNo) -> bool {
        let known = self.is_known(ino);
        if known {
            self.get_or_new(ino).orphan = true;
        }
        known
    }

    /// The directory by which the kernel has come to the inode; and the name, of
    /// a directory.
    pub fn found(&self, ino: InodeNo) -> Option<(InodeNo, &[u8])> {
        let inode = self.table.get(&ino).filter(|_| ino != InodeNo::ROOT);
        inode.map(|inode| (inode.parent, &*inode.name))
    }

    pub fn found_dir(&mut self, ino: InodeNo, name: &[u8]) {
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
    pub fn crowd(&mut self) -> Option<usize> {
        let is_due = self.crowd >= CROWD_MIN;
        is_due.then(|| std::mem::take(&mut self.crowd))
    }

    /// Of the next so many those that are not open or changing.
    pub fn idle(&mut self, count: usize) -> Vec<InodeNo> {
        let after = (Bound::Excluded(self.hand), Bound::Unbounded);
        let next: Vec<_> = self.table.range(after).take(count).collect();
        let last = next.last().filter(|_| next.len() == count);
        let hand = last.map_or(InodeNo::ROOT, |(ino, _)| **ino);
        let idle = next.iter().filter(|(_, inode)| inode.busy.is_none());
        let idle = idle.map(|(ino, _)| **ino).collect();
        self.hand = hand;
        idle
    }

    /// All that the kernel has been given, and of them those listed.
    pub fn known(&mut self) -> (Vec<InodeNo>, Vec<InodeNo>) {
        let mut known = vec![InodeNo::ROOT];
        let mut listed = Vec::new();
        for (ino, inode) in &mut self.table {
            inode.version = None;
            inode.xattrs = None;
            inode.given.changed(Some(0));
            inode.given.notify(Some(0));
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
    pub fn tell(&mut self, attr: &Attr, kept: bool) {
        let known = self.is_known(attr.ino);
        if known {
            self.get_or_new(attr.ino).tell(attr, kept);
        }
    }

    pub fn clear(&mut self, ino: InodeNo, bytes: bool) {
        if let Some(inode) = self.table.get_mut(&ino) {
            inode.clear(bytes);
        }
    }

    pub fn clear_all(&mut self, bytes: bool) {
        self.table.values_mut().for_each(|inode| inode.clear(bytes));
    }

    /// How to answer a READ for a kernel that does not read ahead.
    pub fn plan_read(&mut self, ino: InodeNo, offset: u64, size: u32) -> Plan {
        let busy = self.if_busy(ino);
        // Half of a change must not be kept.
        match busy.filter(|busy| busy.opens > 0 && !busy.pending.is_any()) {
            Some(busy) => busy.ahead.plan(offset, size),
            None => Plan::Plain,
        }
    }

    /// What was read ahead; for the latest of many the oldest are dropped.
    pub fn filled(&mut self, ino: InodeNo, round: Round, offset: u64, bytes: &[u8]) {
        let busy = self.if_busy(ino);
        if !busy.is_some_and(|busy| busy.ahead.filled(round, offset, bytes)) {
            return;
        }
        self.aheads.retain(|other| *other != ino);
        self.aheads.push_back(ino);
        while self.aheads.len() > AHEADS_MAX {
            let oldest = self.aheads.pop_front();
            if let Some(busy) = oldest.and_then(|ino| self.if_busy(ino)) {
                busy.ahead.clear();
            }
        }
    }

    /// Drops what nothing needs any more.
    pub fn tidy(&mut self, ino: InodeNo) {
        let Some(inode) = self.table.get_mut(&ino) else {
            return;
        };
        if let Some(busy) = inode.busy.as_deref_mut() {
            if busy.opens == 0 {
                busy.ahead.clear();
                if busy.backing.take().is_some() {
                    self.clock.remove(&busy.place);
                }
            }
            if busy.opens == 0 && !busy.pending.is_any() {
                inode.busy = None;
            }
        }
        // The root's attributes are asked for with each path.
        let kept = ino == InodeNo::ROOT && inode.told.is_some();
        if inode.nlookup == 0 && inode.busy.is_none() && !kept {
            self.table.remove(&ino);
        }
    }

    /// Keeps the backing file of an open inode, and for that closes another
    /// which was not read for long if there are too many.
    pub fn set_backing(&mut self, ino: InodeNo, backing: Arc<Backing>) {
        let Some(busy) = self.if_busy(ino).filter(|busy| busy.opens > 0) else {
            return;
        };
        busy.used = true;
        if busy.backing.replace(backing).is_none() {
            self.seat(ino);
            self.make_room();
        }
        debug_assert!(self.clock.len() <= self.cap);
    }

    /// Last in the clock.
    fn seat(&mut self, ino: InodeNo) {
        self.last_place += 1;
        let place = self.last_place;
        if let Some(busy) = self.if_busy(ino) {
            busy.place = place;
            self.clock.insert(place, ino);
        }
    }

    fn make_room(&mut self) {
        while self.clock.len() > self.cap {
            let Some((_, ino)) = self.clock.pop_first() else {
                return;
            };
            let Some(busy) = self.if_busy(ino) else {
                continue;
            };
            if std::mem::take(&mut busy.used) {
                self.seat(ino);
            } else {
                busy.backing = None;
            }
        }
    }

    /// The backing file to read from.
    pub fn backing(&mut self, ino: InodeNo) -> Option<Arc<Backing>> {
        let busy = self.if_busy(ino)?;
        busy.used = true;
        busy.backing.clone()
    }

    /// Its bytes have changed from there on, and it may be shorter.
    pub fn changed(&mut self, ino: InodeNo, from: Option<u64>) {
        let backing = self.if_busy(ino).and_then(|busy| busy.backing.as_ref());
        if let Some((backing, from)) = backing.zip(from) {
            backing.changed(from);
        }
    }

    pub fn all_changed(&mut self) {
        let backed: Vec<InodeNo> = self.clock.values().copied().collect();
        backed
            .into_iter()
            .for_each(|ino| self.changed(ino, Some(0)));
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
        inodes.get_or_new(ino).busy().opens = 1;
        inodes.forget(ino, 5);
        assert!(!inodes.is_known(ino));
        assert!(inodes.if_busy(ino).is_some());
        inodes.get_or_new(ino).busy().pending.begin(ReqId(1), 0..1);
        inodes.get_or_new(ino).busy().opens = 0;
        inodes.tidy(ino);
        assert!(inodes.if_busy(ino).is_some(), "a change is under way");
        inodes.get_or_new(ino).busy().pending.end(ReqId(1));
        inodes.tidy(ino);
        assert!(inodes.get(ino).is_none());
    }

    #[test]
    fn the_hand_comes_by_all_that_are_idle() {
        let mut inodes: Inodes<()> = Inodes::new(8);
        for ino in 2..=6 {
            inodes.looked_up(InodeNo(ino), InodeNo::ROOT);
        }
        inodes.get_or_new(InodeNo(3)).busy().opens = 1;
        let mut next = || inodes.idle(3).iter().map(|ino| ino.0).collect::<Vec<_>>();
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
        inodes.tell(&attr(ino), true);
        assert!(inodes.get(ino).is_none(), "never looked up");
        inodes.looked_up(ino, InodeNo::ROOT);
        inodes.tell(&attr(ino), true);
        inodes.tell(&attr(InodeNo::ROOT), true);
        assert!(inodes.get(ino).unwrap().kept().is_some());
        inodes.get_or_new(ino).busy().pending.begin(ReqId(1), 0..1);
        assert!(inodes.get(ino).unwrap().kept().is_none(), "it changes");
        inodes.get_or_new(ino).busy().pending.end(ReqId(1));
        assert!(inodes.get(ino).unwrap().kept().is_some());
        inodes.clear(ino, false);
        assert!(inodes.get(ino).unwrap().kept().is_none());
        inodes.tidy(InodeNo::ROOT);
        assert!(inodes.get(InodeNo::ROOT).is_some());
        inodes.clear_all(true);
        assert!(inodes.get(InodeNo::ROOT).unwrap().kept().is_none());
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
        inodes.looked_up(ino, InodeNo::ROOT).show(&attr(1000), 1);
        assert_eq!(inodes.get_or_new(ino).owner(), Some(1000));
        for uid in [0, 1000, 0] {
            inodes.get_or_new(ino).show(&attr(uid), 2);
            inodes.get_or_new(ino).give_away();
            assert_eq!(inodes.get_or_new(ino).owner(), Some(NOBODY));
            inodes.get_or_new(ino).show(&attr(uid), 3);
            assert_eq!(inodes.get_or_new(ino).owner(), Some(NOBODY));
        }
        inodes.get_or_new(ino).busy().opens = 1;
        inodes.forget(ino, 1);
        inodes.looked_up(ino, InodeNo::ROOT).show(&attr(7), 4);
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
        assert!(inode.show(&attr, 1));
        assert!(inode.is_access_due() && inode.take_access());
        assert!(!inode.take_access());
        // The same once more, since the entry is not there yet.
        inode.note(&attr, 1);
        assert!(!inode.take_access());
        attr.ctime = time(6);
        inode.note(&attr, 2);
        assert!(inode.take_access());
        inode.forget_access();
        assert!(inode.take_access());
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
        attr.atime = time(now.as_secs() as i64 - 100);
        inode.show(&attr, 3);
        assert!(!inode.is_access_due());
        attr.atime = time(now.as_secs() as i64 - 90_000);
        inode.show(&attr, 4);
        assert!(inode.take_access(), "a day old");
    }

    #[test]
    fn few_inodes_have_bytes_waiting() {
        let mut inodes: Inodes<()> = Inodes::new(8);
        let all: Vec<_> = (2..AHEADS_MAX as u64 + 3).map(InodeNo).collect();
        assert_eq!(inodes.plan_read(all[0], 0, 100), Plan::Plain, "not open");
        for ino in &all {
            inodes.get_or_new(*ino).busy().opens = 1;
            let Plan::Fill(round) = inodes.plan_read(*ino, 0, 100) else {
                panic!("inode {ino}");
            };
            inodes.filled(*ino, round, 0, &[1; 100]);
        }
        let mut has = |ino| matches!(inodes.plan_read(ino, 0, 100), Plan::Have(..));
        assert!(!has(all[0]));
        assert!(all[1..].iter().all(|ino| has(*ino)));
        inodes
            .get_or_new(all[1])
            .busy()
            .pending
            .begin(ReqId(1), 0..1);
        assert_eq!(inodes.plan_read(all[1], 0, 100), Plan::Plain);
    }

    #[test]
    fn older_attributes_are_known_as_such() {
        let mut inode: Inode<()> = Inode::default();
        let mut attr = Attr {
            mode: 0o104755,
            ..Attr::default()
        };
        assert!(inode.show(&attr, 5));
        assert!(!inode.show(&attr, 4));
        assert!(inode.show(&attr, 5));
        attr.mode = 0o100755;
        assert!(inode.note(&attr, 6), "the kernel still believes in the bit");
        assert!(!inode.show(&attr, 5));
        assert!(!inode.note(&attr, 7));
    }
}
