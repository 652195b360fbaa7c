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

//! The file `scrub`, which lets the scrub keep its interval and its position across a restart.
//!
//! ```text
//! offset  length  field, little-endian
//!      0       8  the start of the last pass, in seconds since 1970
//!      8       1  its stage: 0 file data, 1 metadata and log, 2 finished
//!      9       8  in stage 0, the next inode
//!     17       8  and its next extent
//!     25       4  crc32c of the above
//! ```
//!
//! The file is not synced.  If it is stale, missing or damaged, the scrub only repeats some work.

use crate::env::file::fs::File;
use crate::env::file::{overwrite_unsynced, FileExt};
use crate::util::ByteReader;
use common::fs::InodeNo;
use crc32c::crc32c;
use std::io;
use std::path::Path;

const FILE: &str = "scrub";
const LEN: usize = 29;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Stage {
    Files(InodeNo, u64),
    MetadataAndLog,
    #[default]
    Finished,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// 0 makes the next pass due at once.
    pub began: u64,
    pub stage: Stage,
}

impl Progress {
    pub fn load(dir: &Path) -> Progress {
        let mut bytes = [0; LEN];
        let read = File::open(dir.join(FILE)).and_then(|file| file.read_exact_at(&mut bytes, 0));
        read.ok()
            .and_then(|()| Progress::decode(&bytes))
            .unwrap_or_default()
    }

    pub fn save(self, dir: &Path) -> io::Result<()> {
        overwrite_unsynced(&dir.join(FILE), &self.encode())
    }

    fn encode(self) -> Vec<u8> {
        let (stage, position) = match self.stage {
            Stage::Files(ino, extent) => (0, [ino.0, extent]),
            Stage::MetadataAndLog => (1, [0; 2]),
            Stage::Finished => (2, [0; 2]),
        };
        let mut bytes = Vec::from(self.began.to_le_bytes());
        bytes.push(stage);
        bytes.extend(position.map(u64::to_le_bytes).as_flattened());
        bytes.extend(crc32c(&bytes).to_le_bytes());
        bytes
    }

    fn decode(bytes: &[u8]) -> Option<Progress> {
        let mut take = ByteReader(bytes);
        let began = take.u64()?;
        let stage = match take.u8()? {
            0 => Stage::Files(InodeNo(take.u64()?), take.u64()?),
            1 => Stage::MetadataAndLog,
            _ => Stage::Finished,
        };
        Some(Progress { began, stage }).filter(|progress| progress.encode() == bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_intact_file_counts() {
        let dir = crate::store::test_dir("scrub");
        assert_eq!(Progress::load(&dir), Progress::default());
        for stage in [
            Stage::Files(InodeNo(5), 6),
            Stage::MetadataAndLog,
            Stage::Finished,
        ] {
            let progress = Progress { began: 7, stage };
            progress.save(&dir).unwrap();
            assert_eq!(Progress::load(&dir), progress);
            for at in 0..LEN {
                let mut bytes = progress.encode();
                bytes[at] ^= 1;
                assert_eq!(Progress::decode(&bytes), None);
            }
        }
        std::fs::remove_dir_all(dir).unwrap();
    }
}
