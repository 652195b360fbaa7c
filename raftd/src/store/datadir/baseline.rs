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

//! The file `baseline`, which lets raftd detect disk pressure that began before its start.
//!
//! ```text
//! offset  length  field, little-endian
//!      0       8  size: the bytes of the disk
//!      8       8  ours: the bytes, used or free, that other programs left to dfsd
//!     16       8  file_bytes: the bytes of file data
//!     24       4  crc32c of the above
//! ```
//!
//! If the file is missing or damaged, a nearly full disk limits the whole file system as a small disk
//! does.

use crate::env::file::fs::{File, OpenOptions, remove_file};
use crate::env::file::{Durable, FileExt, inodes, replace};
use crate::util::{ByteReader, ignore_missing};
use crc32c::crc32c;
use std::io;
use std::path::Path;

const FILE: &str = "baseline";
const LEN: usize = 28;

/// The space of dfsd when it last had enough, corrected for its own growth since then.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Baseline {
    pub size: u64,
    pub ours: u64,
    pub file_bytes: u64,
}

impl Baseline {
    /// Reads the saved baseline; None if the file is missing or fails its checksum.
    pub fn load(dir: &Path) -> Option<Baseline> {
        let mut bytes = [0; LEN];
        let file = File::open(dir.join(FILE)).ok()?;
        file.read_exact_at(&mut bytes, 0).ok()?;
        let mut take = ByteReader(&bytes);
        let baseline = Baseline {
            size: take.u64()?,
            ours: take.u64()?,
            file_bytes: take.u64()?,
        };
        (baseline.encode() == bytes).then_some(baseline)
    }

    pub fn save(self, dir: &Path) -> io::Result<()> {
        // A replacement would take a spare inode from the log each time, or wait for one.
        match OpenOptions::new().write(true).open(dir.join(FILE)) {
            Ok(file) => file
                .write_all_at(&self.encode(), 0)
                .and_then(|()| file.persist_data()),
            Err(e) if inodes::lacks_spare(dir) => Err(e),
            Err(_) => replace(dir, FILE, 0o644, &self.encode()),
        }
    }

    pub fn remove(dir: &Path) -> io::Result<()> {
        ignore_missing(remove_file(dir.join(FILE)))
    }

    fn encode(self) -> Vec<u8> {
        let words = [self.size, self.ours, self.file_bytes];
        let mut bytes = words.map(u64::to_le_bytes).concat();
        bytes.extend(crc32c(&bytes).to_le_bytes());
        bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_intact_file_counts() {
        let dir = crate::store::test_dir("baseline");
        assert_eq!(Baseline::load(&dir), None);
        let baseline = Baseline {
            size: 9,
            ours: 8,
            file_bytes: 7,
        };
        baseline.save(&dir).unwrap();
        assert_eq!(Baseline::load(&dir), Some(baseline));
        for at in 0..LEN {
            let mut bytes = baseline.encode();
            bytes[at] ^= 1;
            for damaged in [&bytes[..], &bytes[..at]] {
                std::fs::write(dir.join(FILE), damaged).unwrap();
                assert_eq!(Baseline::load(&dir), None);
            }
        }
        std::fs::remove_dir_all(dir).unwrap();
    }
}
