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

//! The records of pax extended headers: `LENGTH KEY=VALUE` and a newline each.

use crate::files::escape;
use crate::files::report::{Failure, Outcome};
use std::collections::BTreeMap;

/// The most bytes of the global records that apply to the following members.
const DEFAULTS_MAX: usize = 64 << 10;

pub const MULTI_VOLUME: &str = "continues another volume: extract all volumes with tar -M";

/// A key and its value.
pub type Record<'a> = (&'a [u8], &'a [u8]);

/// Whole records, in the order of the archive.  A later one overrides an earlier one.
#[derive(Clone, Default)]
pub struct Records(Vec<u8>);

impl Records {
    pub fn iter(&self) -> impl Iterator<Item = Record<'_>> {
        let mut rest = self.0.as_slice();
        std::iter::from_fn(move || split_record(&mut rest))
    }

    /// The value of a key.  An empty one means that the header's field applies.
    pub fn get(&self, key: &str) -> Option<&[u8]> {
        let found = self.iter().filter(|record| record.0 == key.as_bytes());
        Some(found.last()?.1).filter(|value| !value.is_empty())
    }

    /// The value of `key` as a decimal number.  Fails if it is present but not a number.
    pub fn number(&self, key: &str) -> Outcome<Option<u64>> {
        let invalid = || Failure::Error(format!("invalid {key} in a pax header"));
        let parse = |value| decimal(value).ok_or_else(invalid);
        self.get(key).map(parse).transpose()
    }

    /// Adds the contents of an extended header.
    pub fn append(&mut self, mut data: Vec<u8>) -> Outcome {
        let mut rest = data.as_slice();
        while split_record(&mut rest).is_some() {}
        if rest.iter().any(|byte| *byte != 0) {
            return Err(Failure::error("damaged pax header"));
        }
        data.truncate(data.len() - rest.len());
        self.0.append(&mut data);
        Ok(())
    }

    /// Adds those records of a global header that describe files.
    pub fn append_global(&mut self, global: &Records) -> Outcome {
        let is_property = |key: &[u8]| {
            let prefixes: [&[u8]; 3] = [b"SCHILY.xattr.", b"SCHILY.acl.", b"LIBARCHIVE.xattr."];
            matches!(
                key,
                b"uid" | b"gid" | b"uname" | b"gname" | b"atime" | b"mtime"
            ) || matches!(key, b"SCHILY.fflags" | b"RHT.security.selinux")
                || prefixes.iter().any(|prefix| key.starts_with(prefix))
        };
        let mut merged = BTreeMap::new();
        for (key, value) in self.iter().chain(global.iter()) {
            match key {
                // GNU tar applies these to every member, and bsdtar to none.
                b"size" | b"path" | b"linkpath" if !value.is_empty() => {
                    let text = format!("{} in a global pax header is not supported", escape(key));
                    return Err(Failure::Error(text));
                }
                b"GNU.volume.filename" => return Err(Failure::error(MULTI_VOLUME)),
                _ if value.is_empty() => drop(merged.remove(key)),
                _ if is_property(key) => drop(merged.insert(key, value)),
                _ => {}
            }
        }
        let mut encoded = Vec::new();
        for (key, value) in merged {
            let len = key.len() + value.len() + "00000000 =\n".len();
            encoded.extend([format!("{len:08} ").as_bytes(), key, b"=", value, b"\n"].concat());
        }
        if encoded.len() > DEFAULTS_MAX {
            let text = format!("global pax records of more than {DEFAULTS_MAX} bytes");
            return Err(Failure::Error(text));
        }
        self.0 = encoded;
        Ok(())
    }
}

/// Removes the first record from `data`, if it is well-formed.
fn split_record<'a>(data: &mut &'a [u8]) -> Option<Record<'a>> {
    let space = data.iter().position(|byte| *byte == b' ')?;
    let len = decimal(data.get(..space)?)?.try_into().ok()?;
    let (record, rest) = data.split_at_checked(len)?;
    let text = record.get(space + 1..)?.strip_suffix(b"\n")?;
    let (key, value) = text.split_at(text.iter().position(|byte| *byte == b'=')?);
    *data = rest;
    Some((key, value.get(1..)?))
}

pub fn decimal(text: &[u8]) -> Option<u64> {
    str::from_utf8(text).ok()?.parse().ok()
}
