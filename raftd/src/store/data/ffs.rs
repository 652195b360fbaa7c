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

//! Keeps backing files replayable on a file system that does not write a new block before
//! the inode that points to it: OpenBSD's FFS.
//!
//! After a power cut, a block that was allocated since the last fsync(2) can hold whatever
//! the disk had there before.  Replay rewrites only the bytes that are in the log, so it
//! would miss these:
//!
//! | bytes                             | why they are in a new block        | remedy       |
//! | --------------------------------- | ---------------------------------- | ------------ |
//! | checkpointed end of a small file  | a fragment moves when it grows     | fsync(2)     |
//! | zeros beside a write into a hole  | the whole block is allocated       | fsync(2)     |
//! | behind the end, after an append   | FFS assumes that they are zeros    | write zeros  |
//!
//! fsync(2) writes the data before the inode.  ../replay_zeros.rs covers a crash before it.
//!
//! A moved fragment is free at once, while the inode on the disk still points to it.  If another
//! file takes it, fsck(8) finds a duplicate block and stops the boot.  So the move is synced even
//! in a file that a replay rewrites completely.  Another queue can still take the fragment during
//! that fsync(2), but does harm only if that queue's fsync(2) finishes first.

use crate::env::file::fs::File;
use crate::env::file::fs::Metadata;
use crate::env::file::{FileExt, MetadataExt};
use std::io;
use std::ops::Range;

/// Only a file of up to this many blocks can end in a fragment: NDADDR.
const DIRECT_BLOCKS: u64 = 12;

/// Runs `change`, which writes `bytes` of the file; an empty range sets the size.  Before a gap,
/// zeroes the rest of the last block.  Also returns whether the caller must sync: replay overwrites
/// a new block only for an append that moves no fragment (partial last block).
pub fn guard<T>(
    file: &File,
    bytes: Range<u64>,
    change: impl FnOnce() -> io::Result<T>,
) -> io::Result<(T, bool)> {
    let before = file.metadata()?;
    let len = before.len();
    let block = before.blksize().max(1);
    if bytes.start > len {
        let tail = bytes.start.min(len.next_multiple_of(block)) - len;
        file.write_all_at(&vec![0; tail as usize], len)?;
        if bytes.is_empty() {
            // ftruncate(2) would allocate this block and write the inode at the same time.
            file.write_all_at(&[0], bytes.start - 1)?;
        }
    }
    let result = change()?;
    let is_replayable = bytes.start == len && !has_fragment(&before);
    let must_sync = !is_replayable && file.metadata()?.blocks() > before.blocks();
    Ok((result, must_sync))
}

/// Runs `change`, and also returns whether FFS may have moved the file's fragment (its partial last
/// block) to make it grow.  The caller must then sync the file.
pub fn watch_fragment<T>(
    file: &File,
    change: impl FnOnce() -> io::Result<T>,
) -> io::Result<(T, bool)> {
    let before = file.metadata()?;
    let result = change()?;
    Ok((
        result,
        has_fragment(&before) && file.metadata()?.blocks() > before.blocks(),
    ))
}

/// Whether FFS stores the end of the file in a fragment: a partial block, which only a small file
/// can have.
fn has_fragment(file: &Metadata) -> bool {
    let block = file.blksize().max(1);
    !file.len().is_multiple_of(block) && file.len() < DIRECT_BLOCKS * block
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn allocations_that_replay_cannot_redo_are_synced() {
        let path = std::env::temp_dir().join(format!("dfsd-ffs-{}", std::process::id()));
        let mut options = File::options();
        let file = options.read(true).write(true).create_new(true);
        let file = file.open(&path).unwrap();
        fs::remove_file(&path).unwrap();
        let block = file.metadata().unwrap().blksize();
        let write = |at: u64, len: u64| {
            let change = || file.write_all_at(&vec![7; len as usize], at);
            guard(&file, at..at + len, change).unwrap().1
        };
        let resize = |size: u64| guard(&file, size..size, || file.set_len(size)).unwrap().1;

        assert!(!write(0, 100), "first bytes");
        assert!(!write(100, 100), "within the fragment");
        assert!(write(200, block), "the fragment grows");
        assert!(!write(0, block), "overwrite");
        assert!(write(block + 200, 20 * block), "fragment to large file");
        assert!(!write(21 * block + 200, block), "append to a large file");
        assert!(write(40 * block + 1, 10), "behind a gap");
        assert!(write(30 * block + 1, 10), "into a hole");
        assert!(resize(50 * block + 1), "extension");
        assert!(!resize(10), "truncation");
        assert!(resize(2 * block), "extension of a fragment");

        let mut contents = vec![1; 2 * block as usize];
        file.read_exact_at(&mut contents, 0).unwrap();
        assert_eq!(contents[..10], [7; 10]);
        assert!(contents[10..].iter().all(|byte| *byte == 0));
        assert_eq!(file.metadata().unwrap().len(), 2 * block);

        let moves = |at: u64| {
            watch_fragment(&file, || file.write_all_at(&[7], at))
                .unwrap()
                .1
        };
        assert_eq!(
            [2 * block, 2 * block + 1, 3 * block].map(moves),
            [false, false, true]
        );
    }
}
