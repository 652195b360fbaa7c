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

//! POSIX ACLs as text, and as the extended attribute of Linux that common/src/acl.rs describes.

use common::acl::{self, AclEntry, GROUP, GROUP_OBJ, MASK, OTHER, UNDEFINED_ID, USER, USER_OBJ};
use common::sys::privilege;
use common::xattr::ACL_SIZE_MAX;

/// The word of each tag, and whether its entries name a user or group.
const TAGS: [(u16, &str, bool); 6] = [
    (USER_OBJ, "user", false),
    (USER, "user", true),
    (GROUP_OBJ, "group", false),
    (GROUP, "group", true),
    (MASK, "mask", false),
    (OTHER, "other", false),
];
const PERMISSIONS: [(char, u16); 3] = [('r', 4), ('w', 2), ('x', 1)];

/// An entry as the text has it.
pub struct TextEntry<'a> {
    tag: u16,
    perm: u16,
    /// The user or group; empty in the entries for the owner, its group, the mask and others.
    pub name: &'a str,
    /// None if the text has only the name, as that of GNU tar.
    id: Option<u32>,
}

impl TextEntry<'_> {
    /// Whether this can be the text of `entry`.
    pub fn describes(&self, entry: &AclEntry) -> bool {
        (self.tag, self.perm) == (entry.tag, entry.perm) && self.id.is_none_or(|id| id == entry.id)
    }

    /// Looks the name up on this machine, unless the text has an ID.
    fn resolve(&self) -> Option<AclEntry> {
        let TextEntry { tag, perm, .. } = *self;
        let id = match (tag, self.id) {
            (USER | GROUP, Some(id)) => id,
            (USER, None) => privilege::user(self.name).ok()??.uid,
            (GROUP, None) => privilege::group(self.name).ok()??,
            _ => UNDEFINED_ID,
        };
        Some(AclEntry { tag, perm, id })
    }
}

/// Such as `user::rw-,user:1000:r--,group::r--,mask::r--,other::---`.  None if malformed.
pub fn to_text(bytes: &[u8]) -> Option<String> {
    let text = |AclEntry { tag, perm, id }: AclEntry| {
        let (_, word, is_named) = TAGS.iter().find(|known| known.0 == tag)?;
        let id = is_named.then(|| id.to_string());
        let letters = PERMISSIONS.map(|(letter, bit)| if perm & bit == 0 { '-' } else { letter });
        let id = id.unwrap_or_default();
        let letters = String::from_iter(letters);
        Some(format!("{word}:{id}:{letters}"))
    };
    let entries: Option<Vec<String>> = acl::decode(bytes)?.into_iter().map(text).collect();
    Some(entries?.join(","))
}

/// Parses the text that dfsctl, GNU tar, bsdtar or star has written.  None if it is malformed or
/// too long, or names an unknown user or group.  The entries need not form a valid ACL.
pub fn from_text(text: &[u8]) -> Option<Vec<u8>> {
    let text = String::from_utf8_lossy(text);
    let entries = parse(&text)?;
    let entries = entries.iter().map(TextEntry::resolve);
    let mut entries: Vec<AclEntry> = entries.collect::<Option<_>>()?;
    let has = |tags: &[u16]| entries.iter().any(|entry| tags.contains(&entry.tag));
    // bsdtar may leave out the mask.  This is the one that setfacl(1) would add.
    if has(&[USER, GROUP]) && !has(&[MASK]) {
        let masked = entries
            .iter()
            .filter(|e| !matches!(e.tag, USER_OBJ | OTHER));
        entries.push(AclEntry {
            tag: MASK,
            perm: masked.fold(0, |all, entry| all | entry.perm),
            id: UNDEFINED_ID,
        });
    }
    entries.sort_by_key(|entry| entry.tag);
    Some(acl::encode(&entries))
}

/// The entries of `text` that name a user or group, in their order in the extended attribute.
pub fn named_entries(text: &str) -> Option<Vec<TextEntry<'_>>> {
    let mut entries = parse(text)?;
    entries.retain(|entry| !entry.name.is_empty());
    entries.sort_by_key(|entry| entry.tag);
    Some(entries)
}

/// Whether raftd accepts the ACL.
pub fn is_valid(bytes: &[u8]) -> bool {
    bytes.len() <= ACL_SIZE_MAX && acl::decode(bytes).is_some_and(|entries| are_valid(&entries))
}

/// Whether `entries` form a POSIX ACL: sorted by tag, with one entry each for owner, group and
/// others, and with a mask if any entry names a user or group.
fn are_valid(entries: &[AclEntry]) -> bool {
    let is_named = |tag| matches!(tag, USER | GROUP);
    let is_right = |e: &AclEntry| e.perm <= 7 && is_named(e.tag) != (e.id == UNDEFINED_ID);
    let tags = || entries.iter().map(|entry| entry.tag);
    let has_valid_tags = match Vec::from_iter(tags().filter(|tag| !is_named(*tag)))[..] {
        [USER_OBJ, GROUP_OBJ, MASK, OTHER] => true,
        [USER_OBJ, GROUP_OBJ, OTHER] => !tags().any(is_named),
        _ => false,
    };
    has_valid_tags && tags().is_sorted() && entries.iter().all(is_right)
}

/// Splits the text of an ACL into its entries.  None if it is malformed or too long.
fn parse(text: &str) -> Option<Vec<TextEntry<'_>>> {
    let lines = text.lines().filter_map(|line| line.split('#').next());
    let entries = lines.flat_map(|line| line.split(',')).map(str::trim);
    let entries = entries.filter(|entry| !entry.is_empty());
    if entries.clone().nth(ACL_SIZE_MAX / 8).is_some() {
        return None;
    }
    entries.map(parse_entry).collect()
}

/// Parses `word:name:permissions`, which `:id` may follow.
fn parse_entry(entry: &str) -> Option<TextEntry<'_>> {
    let (word, name, letters, number) = match entry.splitn(5, ':').collect::<Vec<_>>()[..] {
        [word, letters] => (word, "", letters, ""),
        [word, name, letters] => (word, name, letters, name),
        [word, name, letters, number] => (word, name, letters, number),
        _ => return None,
    };
    let is_word = |known: &str| word == known || word.len() == 1 && known.starts_with(word);
    let mut tags = TAGS.iter();
    let tag = tags.find(|(_, known, is_named)| is_word(known) && *is_named != name.is_empty());
    let (tag, ..) = *tag?;
    let mut perm = 0;
    for letter in letters.chars().filter(|letter| *letter != '-') {
        perm |= PERMISSIONS.iter().find(|known| known.0 == letter)?.1;
    }
    let id = number.parse().ok();
    Some(TextEntry {
        tag,
        perm,
        name,
        id,
    })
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
            "user::rw-,group::r-x,other::---,user:0:r--,group:77:-w-",
        ] {
            let acl = from_text(text.as_bytes()).unwrap();
            assert_eq!(to_text(&acl).as_deref(), Some(ours), "{text}");
            assert!(is_valid(&acl), "{text}");
        }
        for bad in [
            "user",
            "owner::rwx",
            "user::rwq",
            "mask:1:r",
            "user:no one:r",
        ] {
            assert!(from_text(bad.as_bytes()).is_none(), "{bad}");
        }
        for bad in [
            "",
            "u::r,g::r",
            "u::r,u::r,g::r,o::r",
            "u::r,u:4294967295:r,g::r,o::r",
        ] {
            assert!(!is_valid(&from_text(bad.as_bytes()).unwrap()), "{bad}");
        }
        assert_eq!(to_text(b"\x02\0\0\0\x01"), None);
    }
}
