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

//! Lists the backing files and their checksum files.

use super::Data;
use crate::env::file::fs;
use crate::store::data_path::CHECKSUM_SUFFIX;
use common::fs::InodeNo;
use std::io;

impl Data {
    /// The inodes that have a backing file in one of the 256 subdirectories.
    pub fn inodes(&self, dir: u8) -> io::Result<impl Iterator<Item = io::Result<InodeNo>>> {
        self.list(dir, "")
    }

    /// The inodes that have a checksum file in one of the 256 subdirectories.
    pub fn checksummed(&self, dir: u8) -> io::Result<impl Iterator<Item = io::Result<InodeNo>>> {
        self.list(dir, CHECKSUM_SUFFIX)
    }

    /// The inodes of the files in a subdirectory whose names are a number and `suffix`.
    fn list(
        &self,
        dir: u8,
        suffix: &'static str,
    ) -> io::Result<impl Iterator<Item = io::Result<InodeNo>>> {
        let files = fs::read_dir(self.subdir(dir))?;
        Ok(files.filter_map(move |file| match file {
            Ok(file) => {
                let name = file.file_name();
                let number = name.to_str()?.strip_suffix(suffix)?;
                Some(Ok(InodeNo(u64::from_str_radix(number, 16).ok()?)))
            }
            Err(e) => Some(Err(e)),
        }))
    }
}
