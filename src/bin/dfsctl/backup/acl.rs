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

//! POSIX ACLs as text, and as the extended attribute of Linux that raftd/src/fs/acl.rs describes.

use crate::files::escape;
use crate::files::report::{Failure, Outcome};
use common::sys::privilege;

const VERSION: [u8; 4] = 2u32.to_le_bytes();
const UNDEFINED_ID: u32 = u32::MAX;
const USER: u16 = 0x02;
const GROUP: u16 = 0x08;
/// The word of each tag, and whether its entries name a user or group.
const TAGS: [(u16, &str, bool); 6] = [
    (0x01, "user", false),
    (USER, "user", true),
    (0x04, "group", false),
    (GROUP, "group", true),
    (0x10, "mask", false),
    (0x20, "other", false),
];
const PERMISSIONS: [(char, u16); 3] = [('r', 4), ('w', 2), ('x', 1)];

/// Such as `user::rw-,user:1000:r--,group::r--,mask::r--,other::---`.  None if `acl` is malformed.
pub fn to_text(acl: &[u8]) -> Option<String> {
    let (entries, []) = acl.strip_prefix(&VERSION)?.as_chunks::<8>() else {
        return None;
    };
    let text = |&[a, b, c, d, id @ ..]: &[u8; 8]| {
        let (tag, bits) = (u16::from_le_bytes([a, b]), u16::from_le_bytes([c, d]));
        let (_, word, is_named) = TAGS.iter().find(|known| known.0 == tag)?;
        let id = is_named.then(|| u32::from_le_bytes(id).to_string());
        let letters = PERMISSIONS.map(|(letter, bit)| if bits & bit == 0 { '-' } else { letter });
        let (id, letters) = (id.unwrap_or_default(), String::from_iter(letters));
        Some(format!("{word}:{id}:{letters}"))
    };
    let entries: Option<Vec<String>> = entries.iter().map(text).collect();
    Some(entries?.join(","))
}

/// Parses the text that dfsctl, GNU tar, bsdtar or star has written.  raftd checks that the entries
/// form a valid ACL.
pub fn from_text(text: &[u8]) -> Outcome<Vec<u8>> {
    let text = String::from_utf8_lossy(text);
    let lines = text.lines().filter_map(|line| line.split('#').next());
    let mut entries = Vec::new();
    for entry in lines.flat_map(|line| line.split(',')).map(str::trim) {
        if !entry.is_empty() {
            let object = || format!("ACL entry \"{:.80}\"", escape(entry.as_bytes()));
            entries.push(parse_entry(entry).map_err(|why| Failure::error(why).at(object()))?);
        }
    }
    entries.sort_by_key(|(tag, ..)| *tag);
    let mut acl = VERSION.to_vec();
    for (tag, bits, id) in entries {
        acl.extend(tag.to_le_bytes());
        acl.extend(bits.to_le_bytes());
        acl.extend(id.to_le_bytes());
    }
    Ok(acl)
}

/// The tag, the permissions and the ID of `word:name:permissions`, which `:id` may follow.
fn parse_entry(entry: &str) -> Result<(u16, u16, u32), &'static str> {
    const INVALID: &str = "invalid";
    let (word, name, letters, number) = match entry.splitn(5, ':').collect::<Vec<_>>()[..] {
        [word, letters] => (word, "", letters, ""),
        [word, name, letters] => (word, name, letters, name),
        [word, name, letters, number] => (word, name, letters, number),
        _ => return Err(INVALID),
    };
    let is_word = |known: &str| word == known || word.len() == 1 && known.starts_with(word);
    let mut tags = TAGS.iter();
    let tag = tags.find(|(_, known, is_named)| is_word(known) && *is_named != name.is_empty());
    let (tag, ..) = *tag.ok_or(INVALID)?;
    let mut bits = 0;
    for letter in letters.chars().filter(|letter| *letter != '-') {
        let permission = PERMISSIONS.iter().find(|known| known.0 == letter);
        bits |= permission.ok_or(INVALID)?.1;
    }
    let id = match (tag, number.parse()) {
        (USER | GROUP, Ok(id)) => id,
        (USER, _) => {
            privilege::user(name)
                .ok()
                .flatten()
                .ok_or("no such user")?
                .uid
        }
        (GROUP, _) => privilege::group(name)
            .ok()
            .flatten()
            .ok_or("no such group")?,
        _ => UNDEFINED_ID,
    };
    Ok((tag, bits, id))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dialects() {
        let ours = "user::rw-,user:0:r--,group::r-x,group:77:-w-,mask::rwx,other::---";
        for text in [
            ours,
            "user::rw-\nuser:root:r--\t#effective:r--\ngroup::r-x\ngroup:77:-w-\nmask::rwx\nother::---\n",
            "u::rw,g::rx,other:---,user:somebody:r--:0,group:staff:-w-:77,mask::rwx",
        ] {
            let acl = from_text(text.as_bytes()).unwrap();
            assert_eq!(to_text(&acl).as_deref(), Some(ours), "{text}");
        }
        for bad in [
            "user",
            "owner::rwx",
            "user::rwq",
            "mask:1:r",
            "user:no one:r",
        ] {
            assert!(from_text(bad.as_bytes()).is_err(), "{bad}");
        }
        assert_eq!(to_text(b"\x02\0\0\0\x01"), None);
    }
}
