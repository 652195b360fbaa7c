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
//!     29       8  the end of the last complete pass, in seconds since 1970
//!     37       4  crc32c of that
//! ```
//!
//! A file of release 0.3.0 has only the first 29 bytes.
//!
//! The file is not synced.  If it is stale, missing or damaged, the scrub only repeats some work,
//! and reports an earlier pass or none.

use crate::env::file::fs::File;
use crate::env::file::{FileExt, overwrite_unsynced};
use crate::util::ByteReader;
use common::fs::InodeNo;
use crc32c::crc32c;
use std::io;
use std::path::Path;

const FILE: &str = "scrub";
const LEN: usize = 29;
const END_LEN: usize = 12;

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
    pub completed: Option<i64>,
}

impl Progress {
    /// Reads the saved progress of the scrub.  A missing or damaged part gets its default, which
    /// only makes the scrub repeat work or report no completed pass.
    pub fn load(dir: &Path) -> Progress {
        let Ok(file) = File::open(dir.join(FILE)) else {
            return Progress::default();
        };
        let mut bytes = [0; LEN];
        let mut end = [0; END_LEN];
        let read = file.read_exact_at(&mut bytes, 0).ok();
        let position = read.and_then(|()| Progress::decode(&bytes));
        let read = file.read_exact_at(&mut end, LEN as u64).ok();
        Progress {
            completed: read.and_then(|()| decode_end(&end)),
            ..position.unwrap_or_default()
        }
    }

    pub fn save(self, dir: &Path) -> io::Result<()> {
        let mut bytes = self.encode();
        bytes.extend(self.completed.into_iter().flat_map(encode_end));
        overwrite_unsynced(&dir.join(FILE), &bytes)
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

    /// None unless `bytes` are intact: encoding the result again must reproduce them and their
    /// checksum.
    fn decode(bytes: &[u8]) -> Option<Progress> {
        let mut take = ByteReader(bytes);
        let began = take.u64()?;
        let stage = match take.u8()? {
            0 => Stage::Files(InodeNo(take.u64()?), take.u64()?),
            1 => Stage::MetadataAndLog,
            _ => Stage::Finished,
        };
        let progress = Progress {
            began,
            stage,
            completed: None,
        };
        (progress.encode() == bytes).then_some(progress)
    }
}

fn encode_end(time: i64) -> Vec<u8> {
    let time = time.to_le_bytes();
    [&time[..], &crc32c(&time).to_le_bytes()].concat()
}

/// The time at which the last complete pass of the scrub ended; None if its checksum is wrong.
fn decode_end(bytes: &[u8]) -> Option<i64> {
    let time = i64::from_le_bytes(*bytes.first_chunk()?);
    (encode_end(time) == bytes).then_some(time)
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
            let progress = Progress {
                began: 7,
                stage,
                completed: None,
            };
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

    #[test]
    fn the_end_of_a_pass_outlasts_the_last_release() {
        let dir = crate::store::test_dir("scrub-end");
        let began = 7;
        let stage = Stage::Finished;
        let completed = Some(9);
        let progress = Progress {
            began,
            stage,
            completed,
        };
        progress.save(&dir).unwrap();
        assert_eq!(Progress::load(&dir), progress);
        let later = Progress {
            began: 20,
            ..progress
        };
        overwrite_unsynced(&dir.join(FILE), &later.encode()).unwrap();
        assert_eq!(Progress::load(&dir), later);
        for at in 0..END_LEN {
            let mut bytes = encode_end(9);
            bytes[at] ^= 1;
            assert_eq!(decode_end(&bytes), None);
        }
        std::fs::remove_dir_all(dir).unwrap();
    }
}
