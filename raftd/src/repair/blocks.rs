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

//! Contents that this node's disk has changed: finds them by their checksums
//! (store/sums.rs), and gets them from other nodes.  raftd only.
//!
//! Who reads what is wrong waits until it is right again.  What nobody reads is looked at
//! now and then, as fast as dfsd.conf allows.
//!
//! A part of a file that another node gives is as of an entry that this one may not have
//! come to yet.  So it is put into the file when this node has applied that one as well,
//! only the blocks that are wrong here, and of these only what no entry has written in
//! between.  Where there is a checksum, what comes must have it.

use super::resync::ask;
use super::source;
use super::verify;
use crate::env::clock::{sleep, timeout_at, unix_time, Instant};
use crate::env::file::is_unreadable;
use crate::env::random::random_u64;
use crate::env::task::block_in_place;
use crate::fs::extent::{self, EXTENT_BYTES};
use crate::fs::inode::{self, Contents};
use crate::fs::payload::Payload;
use crate::fs::superblock;
use crate::meta::digest::DigestSum;
use crate::meta::{digest_of, Meta, MetaError, DIGEST, LAST_APPLIED, SCRUB_EXPORT};
use crate::node::Engine;
use crate::peer::wire::{Block, BlockSum, Blocks, Extent, Fetch, PeerMsg};
use crate::store::damage::At;
use crate::store::wal::{Checked, SegmentId};
use crate::store::Store;
use crate::util::invalid;
use common::checksum::{block_checksum, verify_blocks, UNKNOWN, UNVERIFIED};
use common::fs::{InodeNo, BLOCK};
use common::{log_debug, log_info, log_warn, log_warnx};
use std::io;
use std::sync::Arc;
use std::time::Duration;

const RETRY: Duration = Duration::from_secs(1);
/// Somebody has written there; that may go on.
const SOON: Duration = Duration::from_millis(20);
const IDLE: Duration = Duration::from_secs(10);
/// What is only doubted is believed when nobody could tell for so long.
const DOUBT_MAX: Duration = Duration::from_secs(10);
/// Inodes that are looked at at a time.
const INODES: usize = 64;
const MOMENT: Duration = Duration::from_millis(1);
/// What those of one extent take, about.
const SUMS_COST: usize = 256;
/// New checksums that are not on the disk yet.
const NEW_MAX: usize = 4 << 20;

fn other(e: MetaError) -> io::Error {
    io::Error::other(e)
}

/// After a crash files are as later entries have left them, until these are applied.
async fn replayed(store: &Store) {
    let known = store.log().recovered().committed.map_or(0, |id| id.index);
    while !verify::has_applied(store, known).await {}
}

/// Whether files may be newer than their checksums.  Before a crash, apply may have gone
/// beyond the commit index that the log has recorded.
fn is_replaying(store: &Store) -> bool {
    let last = [store.log().recovered().last, store.log().last()];
    let tail = last.map(|id| id.map_or(0, |id| id.index)).into_iter().min();
    verify::applied(store) < tail.unwrap_or(0).max(store.taken_upto())
}

/// Whether these bytes of an extent have a checksum mismatch.  Unverified blocks have none.
pub fn mismatches(store: &Store, (ino, extent): At, bytes: &io::Result<Vec<u8>>) -> bool {
    let bytes = match bytes {
        Ok(bytes) => bytes,
        Err(e) => return is_unreadable(e) || e.kind() == io::ErrorKind::NotFound,
    };
    let count = (bytes.len() as u64).div_ceil(BLOCK);
    let known = store.sums(ino, extent * EXTENT_BYTES / BLOCK, count);
    let mut blocks = bytes.chunks(BLOCK as usize).zip(known.unwrap_or_default());
    blocks.any(|(block, known)| known != UNVERIFIED && !verify_blocks(block, &[known]))
}

/// Whether an extent is corrupt on the disk.  Pauses apply, so that no write is half done.
pub fn is_corrupt(store: &Store, at: At) -> bool {
    let (ino, extent) = at;
    let between = store.between_entries_blocking();
    if between.is_none() || store.is_witness() || store.is_resyncing() || is_replaying(store) {
        return false;
    }
    len(store, ino, extent).is_ok_and(|len| {
        let read = || {
            store
                .data()
                .read_disk(ino, extent * EXTENT_BYTES, len as usize)
        };
        len > 0 && mismatches(store, at, &read())
    })
}

/// The task that repairs, for ever.
pub async fn run(engine: Arc<Engine>) {
    replayed(&engine.store).await;
    let wrong = &engine.store.wrong;
    let mut last = None;
    loop {
        let at = match wrong.next(last) {
            Ok(at) => at,
            Err(Some(due)) => {
                let _ = timeout_at(due, wrong.found.notified()).await;
                continue;
            }
            Err(None) => {
                wrong.found.notified().await;
                continue;
            }
        };
        last = Some(at);
        let (ino, extent) = at;
        match repair(&engine, at).await {
            Ok(Mended::Was) => wrong.end(at),
            Ok(Mended::Is) => {
                wrong.end(at);
                log_info!("inode {ino}: megabyte {extent} is right again");
            }
            Ok(Mended::Not) => sleep(SOON).await,
            Err(e) => {
                log_debug!("inode {ino}: megabyte {extent}: {e}");
                wrong.postpone(at);
                sleep(SOON).await;
            }
        }
    }
}

enum Mended {
    /// There was nothing to do.
    Was,
    Is,
    /// Something was written meanwhile, or is just now.
    Not,
}

/// An extent as the disk has it.
struct Found {
    len: u32,
    /// Of each block, as far as they are known.
    known: Vec<u32>,
    /// For others to compare; nothing that a block can have where it cannot be read.
    sums: Vec<BlockSum>,
    wrong: Vec<usize>,
}

impl Found {
    /// After a crash the disk may have just what it should.
    fn is_unsure(&self) -> bool {
        let known = |n: &usize| self.known.get(*n) == Some(&UNVERIFIED);
        self.wrong.iter().all(known)
    }

    /// What is only doubted is what it should be.
    fn believed(&self) -> Blocks {
        let is = |known: &u32| match *known {
            UNVERIFIED => Block::Same,
            known => Block::Wrong(known),
        };
        Blocks {
            upto: 0,
            are: vec![self.known.iter().map(is).collect()],
            bytes: Payload::new(bytes::Bytes::new()),
        }
    }
}

fn find(store: &Store, (ino, extent): At) -> io::Result<Found> {
    let len = len(store, ino, extent)?;
    let blocks = u64::from(len).div_ceil(BLOCK);
    let mut known = store.sums(ino, extent * EXTENT_BYTES / BLOCK, blocks)?;
    known.resize(blocks as usize, UNKNOWN);
    let (mut sums, mut wrong) = (Vec::with_capacity(known.len()), Vec::new());
    for (n, known) in known.iter().enumerate() {
        let begin = n as u64 * BLOCK;
        let (at, size) = (extent * EXTENT_BYTES + begin, BLOCK as usize);
        // Memory may have something else, and that is what others read.
        let (disk, memory) = (
            store.data().read_disk(ino, at, size),
            store.data().read(ino, at, size),
        );
        let rest = (u64::from(len) - begin).min(BLOCK) as usize;
        // Readers take a file that ends too early for corrupt, also where it had zeros.
        let memory = memory.ok().filter(|memory| memory.len() >= rest);
        // The last block of a file is short, and only the first of these is padded.
        let memory = memory.map(|mut memory| {
            memory.resize(size, 0);
            memory
        });
        let found = disk
            .ok()
            .filter(|disk| memory.is_some_and(|memory| memory == *disk));
        if !found
            .as_ref()
            .is_some_and(|found| verify_blocks(found, &[*known]))
        {
            wrong.push(n);
        }
        let sum = found.map(|mut found| {
            found.resize(rest, 0);
            source::sum(&found)
        });
        sums.push(sum.unwrap_or_default());
    }
    Ok(Found {
        len,
        known,
        sums,
        wrong,
    })
}

/// How much of an extent its file has.
fn len(store: &Store, ino: InodeNo, extent: u64) -> io::Result<u32> {
    let size = match inode::get(&store.meta().read(), ino).map_err(other)? {
        Some(inode) => match inode.contents {
            Contents::Backing { size, .. } => size,
            _ => 0,
        },
        None => 0,
    };
    Ok(size.saturating_sub(extent * EXTENT_BYTES).min(EXTENT_BYTES) as u32)
}

async fn repair(engine: &Engine, at: At) -> io::Result<Mended> {
    let (store, (ino, extent)) = (&engine.store, at);
    let after = match store.between_entries().await {
        Some(_between) => {
            block_in_place(|| store.recreate_missing(ino))?;
            store.wrong.watch(at);
            verify::applied(store)
        }
        None => return Ok(Mended::Not),
    };
    // A bad disk takes long, and nobody else shall wait for it.
    let found = block_in_place(|| find(store, at))?;
    if found.wrong.is_empty() {
        return Ok(Mended::Was);
    }
    if !found.is_unsure() && !is_replaying(store) {
        // A block that apply wrote while it was being read only seemed corrupt.
        let between = store.between_entries().await;
        let written = store.wrong.written(at);
        let is_corrupt = |n: &usize| !written.has(*n) && found.known.get(*n) != Some(&UNVERIFIED);
        if between.is_some() && found.wrong.iter().any(is_corrupt) && store.wrong.confirm(at) {
            log_warnx!("inode {ino}: wrong checksum in megabyte {extent}");
        }
    }
    let is_alone = engine.metrics().membership_config.nodes().count() < 2;
    if is_alone || store.wrong.age(at) > DOUBT_MAX {
        let Some(_between) = store.between_entries().await else {
            return Ok(Mended::Not);
        };
        let mended = block_in_place(|| put(store, at, &found, &found.believed()));
        if found.is_unsure() {
            return mended;
        }
    }
    let wanted = Extent {
        ino,
        extent,
        len: found.len,
        sums: found.sums.clone(),
    };
    let extents = vec![wanted];
    let fetch = Fetch { after, extents };
    let mut last = io::Error::new(io::ErrorKind::NotFound, "no other node has it");
    for node in engine.peers().sources() {
        let blocks = match ask(engine, node, PeerMsg::Fetch(fetch.clone())).await {
            Ok(PeerMsg::FetchRep(blocks)) => blocks,
            Ok(_) => continue,
            Err(e) => {
                last = e;
                continue;
            }
        };
        // The entry behind may be on its way there, and never come.
        if !verify::has_applied(store, blocks.upto.saturating_sub(1)).await {
            return Ok(Mended::Not);
        }
        let Some(_between) = store.between_entries().await else {
            return Ok(Mended::Not);
        };
        match block_in_place(|| put(store, at, &found, &blocks)) {
            Ok(mended) => return Ok(mended),
            Err(e) => last = e,
        }
    }
    Err(last)
}

fn put(store: &Store, at: At, found: &Found, blocks: &Blocks) -> io::Result<Mended> {
    let (ino, extent) = at;
    if len(store, ino, extent)? != found.len {
        return Ok(Mended::Not);
    }
    let mut rest = blocks.bytes.bytes()?;
    let are = blocks.are.first().ok_or(invalid("nothing was given"))?;
    if are.len() != found.known.len() {
        return Err(invalid("contents are shorter"));
    }
    let (data, written) = (store.data(), store.wrong.written(at));
    let (mut is_mended, mut is_whole, mut failed) = (false, true, None);
    for (n, (is, known)) in are.iter().zip(&found.known).enumerate() {
        let begin = n as u64 * BLOCK;
        let size = (u64::from(found.len) - begin).min(BLOCK) as usize;
        let given = match is {
            Block::Given if size <= rest.len() => rest.split_to(size),
            Block::Given => return Err(invalid("contents are shorter")),
            _ => bytes::Bytes::new(),
        };
        if !found.wrong.contains(&n) {
            continue;
        }
        if written.has(n) {
            is_whole = false;
            continue;
        }
        let (at, number) = (
            extent * EXTENT_BYTES + begin,
            extent * EXTENT_BYTES / BLOCK + n as u64,
        );
        let own = || {
            data.read_disk(ino, at, size)
                .map(|own| block_checksum(&own))
        };
        let is_own = match is {
            // The other has changed its copy, and knows what that was.
            Block::Wrong(was) if *was > UNVERIFIED && own().is_ok_and(|own| own == *was) => true,
            Block::Wrong(_) => {
                failed = Some("it is wrong there as well");
                continue;
            }
            // It was the checksum that was wrong, or nothing.
            Block::Same => true,
            _ if *known > UNVERIFIED && block_checksum(&given) != *known => {
                failed = Some("it is not what was written here");
                continue;
            }
            Block::Zeros | Block::Given => false,
        };
        if is_own {
            store.set_sums(ino, number, &[own()?])?;
            is_mended |= *known != UNVERIFIED;
            continue;
        }
        let mut block = given.to_vec();
        block.resize(size, 0);
        match data.mend(ino, at, &block) {
            // A part of a block cannot be written where the rest cannot be read.
            Err(e) if is_unreadable(&e) => {
                data.blank(ino, at)?;
                data.mend(ino, at, &block)?;
            }
            written => written?,
        }
        if size < BLOCK as usize {
            data.shorten(ino, at + size as u64)?;
        }
        store.set_sums(ino, number, &[block_checksum(&given)])?;
        is_mended = true;
    }
    if let Some(why) = failed {
        return Err(invalid(why));
    }
    Ok(match (is_whole, is_mended) {
        (false, _) => Mended::Not,
        (true, true) => Mended::Is,
        (true, false) => Mended::Was,
    })
}

/// The task that looks at what nobody reads, for ever.  It begins anywhere, so that it
/// comes to everything however often raftd is started.
pub async fn scrub(engine: Arc<Engine>) {
    replayed(&engine.store).await;
    let next = superblock::load(&engine.store.meta().read()).map_or(1, |tree| tree.next_ino.0);
    let mut from = Some(InodeNo(random_u64().unwrap_or(0) % next.max(1)));
    let mut made = 0;
    loop {
        its_time(&engine).await;
        let store = &engine.store;
        if made > NEW_MAX {
            // No entry may come that brings them to the disk.
            store.hurry_checkpoint();
            made = 0;
        }
        // Most of them may be small, and nothing to look at.
        sleep(SOON).await;
        let Some(first) = from.filter(|_| !store.is_witness()) else {
            from = Some(InodeNo(0));
            look_at_records(store).await;
            look_at_log(&engine).await;
            sleep(IDLE).await;
            continue;
        };
        let listed = block_in_place(|| inode::list(&store.meta().read(), first, INODES));
        let Ok(inodes) = listed else {
            // Damaged records are another matter.
            from = Some(InodeNo(first.0 + INODES as u64));
            sleep(RETRY).await;
            continue;
        };
        from = inodes.last().map(|(last, _)| InodeNo(last.0 + 1));
        for (ino, inode) in inodes {
            if matches!(inode.contents, Contents::Backing { .. }) {
                made += look_at(&engine, ino).await;
            }
        }
    }
}

/// What others may need when they come back, and this node when it starts.  If it is
/// wrong, what follows is in resync.rs as well.
async fn look_at_log(engine: &Engine) {
    let (mut after, mut at) = (SegmentId::default(), SegmentId::default());
    let mut from = Checked::default();
    while let Some((segment, last)) = engine.store.log().next_segment(after) {
        let (id, began) = (segment.id(), Instant::now());
        if std::mem::replace(&mut at, id) != id {
            from = Checked::default();
        }
        let next = match block_in_place(|| segment.check(from, last)) {
            Ok(next) => next,
            Err(e) => return log_warn!(e, "log"),
        };
        // The last entries can have been dropped meanwhile.
        let looked = next.map_or(last, |next| next.at).saturating_sub(from.at);
        match next {
            Some(next) => from = next,
            None => after = id,
        }
        // As long as somebody has it, it is not used again.
        drop(segment);
        leave_time(engine, looked, began).await;
    }
}

/// To read a record is to see whether it is right, and the sum of all whether any is
/// missing; what follows if not is in resync.rs.
async fn look_at_records(store: &Store) {
    let meta = store.meta();
    let (mut walk, mut is_lent) = (Walk::default(), meta.begin_export(SCRUB_EXPORT));
    while let Ok(true) = is_lent {
        let began = Instant::now();
        is_lent = block_in_place(|| walk.go_on(meta, began));
        if walk.next.is_empty() {
            break;
        }
        sleep(10 * began.elapsed()).await;
    }
    if matches!(is_lent, Ok(true)) && walk.misses_some() {
        meta.report_digest_mismatch();
    }
}

/// What was seen of the records as of a checkpoint.
#[derive(Default)]
struct Walk {
    /// Where others begin; empty at the end.
    next: Vec<u8>,
    sum: DigestSum,
    /// As it was noted, with the entry of which it is.
    digest: Vec<u8>,
    applied: Vec<u8>,
}

impl Walk {
    /// Reads on for a millisecond.  False if somebody else needs the loan.
    fn go_on(&mut self, meta: &Meta, began: Instant) -> Result<bool, MetaError> {
        let from = std::mem::take(&mut self.next);
        meta.read_export(SCRUB_EXPORT, &from, |key, value| {
            if began.elapsed() > MOMENT && key != from {
                self.next = key.to_vec();
                return false;
            }
            match key {
                DIGEST => self.digest = value.to_vec(),
                LAST_APPLIED => self.applied = value.to_vec(),
                _ => {}
            }
            self.sum = self.sum.with(digest_of(key, Some(value)));
            true
        })
    }

    fn misses_some(&self) -> bool {
        let noted = self.digest.split_first_chunk();
        let noted = noted.filter(|(_, applied)| *applied == self.applied);
        noted.is_some_and(|(sum, _)| u64::from_be_bytes(*sum) != self.sum.0)
    }
}

/// Answers how much of checksums is new.
async fn look_at(engine: &Engine, ino: InodeNo) -> usize {
    let (store, mut next, mut made) = (&engine.store, 0, 0);
    loop {
        let found = extent::extents(&store.meta().read(), ino, next, 1);
        let Some((extent, _)) = found.ok().and_then(|mut found| found.pop()) else {
            return made;
        };
        next = extent + 1;
        let began = Instant::now();
        // Removed or changed meanwhile; the next time comes.
        let (looked, new) = look(store, ino, extent).await.unwrap_or_default();
        made += new;
        leave_time(engine, looked, began).await;
    }
}

/// After so many bytes: the disk is for others at least as long.
async fn leave_time(engine: &Engine, looked: u64, began: Instant) {
    let took = began.elapsed();
    let pause = looked as f64 / its_time(engine).await as f64;
    sleep(Duration::from_secs_f64(pause).max(2 * took) - took).await;
}

/// Until dfsd.conf lets it look; answers how many bytes a second.
async fn its_time(engine: &Engine) -> u64 {
    loop {
        let conf = engine.conf();
        let now = unix_time();
        if conf.scrub_rate > 0 && is_within(conf.scrub_hours, now.as_secs() / 3600 % 24) {
            return conf.scrub_rate;
        }
        sleep(IDLE).await;
    }
}

/// Whether the hour is one of those; the first may be later than the last, over midnight.
fn is_within(hours: Option<(u64, u64)>, hour: u64) -> bool {
    hours.is_none_or(|(begin, end)| match begin <= end {
        true => (begin..end).contains(&hour),
        false => hour >= begin || hour < end,
    })
}

/// Answers how much was read, and what new checksums take.
async fn look(store: &Store, ino: InodeNo, extent: u64) -> io::Result<(u64, usize)> {
    let (at, len) = ((ino, extent), len(store, ino, extent)?);
    if len == 0 {
        return Ok((0, 0));
    }
    store.wrong.look(at);
    let (first, count) = (
        extent * EXTENT_BYTES / BLOCK,
        u64::from(len).div_ceil(BLOCK),
    );
    let read = block_in_place(|| {
        let known = store.sums(ino, first, count)?;
        let bytes = store
            .data()
            .read_disk(ino, extent * EXTENT_BYTES, len as usize);
        Ok::<_, io::Error>((known, bytes))
    });
    let between = store.between_entries().await;
    let is_still = store.wrong.end_look() && between.is_some();
    let (mut known, bytes) = read?;
    if !is_still {
        return Ok((u64::from(len), 0));
    }
    let Some(bytes) = bytes.ok().filter(|bytes| verify_blocks(bytes, &known)) else {
        store.wrong.report(at);
        return Ok((u64::from(len), 0));
    };
    known.resize(count as usize, UNKNOWN);
    let mut is_new = false;
    for (block, known) in bytes.chunks(BLOCK as usize).zip(&mut known) {
        if *known == UNKNOWN && block.iter().any(|byte| *byte != 0) {
            (*known, is_new) = (block_checksum(block), true);
        }
    }
    if !is_new {
        return Ok((u64::from(len), 0));
    }
    block_in_place(|| store.set_sums(ino, first, &known))?;
    Ok((u64::from(len), SUMS_COST))
}

#[cfg(test)]
mod tests {
    use super::is_within;

    #[test]
    fn hours_may_go_over_midnight() {
        let within = |hours| (0..24).filter(|hour| is_within(hours, *hour)).count();
        assert_eq!(within(None), 24);
        assert_eq!(within(Some((1, 5))), 4);
        assert_eq!(within(Some((22, 4))), 6);
        assert!(is_within(Some((22, 4)), 23) && is_within(Some((22, 4)), 3));
        assert!(!is_within(Some((22, 4)), 4) && !is_within(Some((1, 5)), 0));
    }
}
