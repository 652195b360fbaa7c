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

//! Compares the names of users and groups in an archive with those of this machine.
//!
//! A file keeps the ID that the archive records, unless import -m maps it by name.  A name that has
//! another ID here is reported, because its files would silently belong to someone else.

use crate::backup::acl;
use crate::files::escape;
use common::acl::{AclEntry, GROUP, USER, decode, encode};
use common::sys::privilege;
use std::collections::{BTreeSet, HashMap};

/// A longer name is not looked up, and is cut in messages.
const NAME_MAX: usize = 256;
/// The most lookups that are remembered, so that an archive cannot exhaust the memory.
const CACHE_MAX: usize = 16_384;
/// The most names in a warning.
const LISTED_MAX: usize = 10;

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub enum Class {
    User,
    Group,
}

#[derive(Default)]
pub struct Owners {
    maps_by_name: bool,
    /// The ID of each name on this machine, if it has one.
    cache: HashMap<(Class, Vec<u8>), Option<u32>>,
    /// The names that keep a doubtful ID, each as it is listed; at most one more than `LISTED_MAX`.
    doubtful: BTreeSet<String>,
}

impl Owners {
    pub fn new(maps_by_name: bool) -> Owners {
        Owners {
            maps_by_name,
            ..Owners::default()
        }
    }

    /// The ID to store for the user or group that the archive calls `name` and `recorded`.  The
    /// name is empty if the archive has none.
    pub fn id(&mut self, class: Class, name: &[u8], recorded: Option<u32>) -> Option<u32> {
        // tar writes the ID in the place of a name that its machine did not know.
        if name.iter().all(u8::is_ascii_digit) {
            return recorded;
        }
        let name = name.get(..=NAME_MAX).unwrap_or(name);
        match (self.look_up(class, name), recorded) {
            (Some(local), _) if self.maps_by_name => return Some(local),
            (Some(local), Some(id)) if local != id => {
                self.doubt(class, name, || format!("{id} in the archive, {local} here"));
            }
            (None, Some(id)) if self.maps_by_name => self.doubt(class, name, || id.to_string()),
            _ => {}
        }
        recorded
    }

    /// Treats the users and groups of the ACL `value` as `id` does.  Only `text`, the other form of
    /// the same ACL, has their names.  Calls `omit` if they cannot be mapped exactly.
    pub fn map_acl(
        &mut self,
        value: &mut Vec<u8>,
        text: &[u8],
        omit: &mut dyn FnMut(&'static str),
    ) {
        let Some(mut entries) = decode(value) else {
            return;
        };
        let text = String::from_utf8_lossy(text);
        let is_named = |entry: &&mut AclEntry| matches!(entry.tag, USER | GROUP);
        let named = Vec::from_iter(entries.iter_mut().filter(is_named));
        let is_match = |names: &Vec<acl::TextEntry<'_>>| {
            let mut pairs = names.iter().zip(&named);
            names.len() == named.len() && pairs.all(|(name, entry)| name.describes(entry))
        };
        let Some(names) = acl::named_entries(&text).filter(is_match) else {
            if self.maps_by_name {
                omit("ACLs without a matching text form were not mapped by name");
            }
            return;
        };
        for (entry, acl::TextEntry { name, .. }) in named.into_iter().zip(names) {
            let class = match entry.tag {
                USER => Class::User,
                _ => Class::Group,
            };
            let id = self.id(class, name.as_bytes(), Some(entry.id));
            entry.id = id.unwrap_or(entry.id);
        }
        if self.maps_by_name {
            entries.sort_by_key(|entry| (entry.tag, entry.id));
            entries.dedup_by(|next, first| {
                let is_same = (next.tag, next.id) == (first.tag, first.id);
                if is_same {
                    omit("ACL entries that got the same ID kept only their common permissions");
                    first.perm &= next.perm;
                }
                is_same
            });
            *value = encode(&entries);
        }
    }

    /// What the user should know about the owners, once all members have been read.
    pub fn warning(&self) -> Option<String> {
        let mut names = Vec::from_iter(self.doubtful.iter().map(String::as_str));
        if let Some(last) = names.get_mut(LISTED_MAX) {
            *last = "and more";
        }
        let names = names.join(", ");
        if self.maps_by_name && self.cache.is_empty() {
            Some("the archive has no names of owners, so their IDs are kept".into())
        } else if names.is_empty() {
            None
        } else if self.maps_by_name {
            Some(format!(
                "owners that are unknown here keep their IDs: {names}"
            ))
        } else {
            Some(format!(
                "owners keep the IDs of the archive, which differ here: {names}: \
                 use import -m to map them by name"
            ))
        }
    }

    fn look_up(&mut self, class: Class, name: &[u8]) -> Option<u32> {
        if self.cache.len() >= CACHE_MAX {
            self.cache.clear();
        }
        let find = || {
            let name = str::from_utf8(name).ok();
            let name = name.filter(|name| name.len() <= NAME_MAX)?;
            match class {
                Class::User => Some(privilege::user(name).ok()??.uid),
                Class::Group => privilege::group(name).ok()?,
            }
        };
        *self.cache.entry((class, name.into())).or_insert_with(find)
    }

    /// Lists a name in the warning, with the text about its `ids`.
    fn doubt(&mut self, class: Class, name: &[u8], ids: impl FnOnce() -> String) {
        if self.doubtful.len() <= LISTED_MAX {
            let class = match class {
                Class::User => "user",
                Class::Group => "group",
            };
            let listed = format!("{class} {} ({})", escape(name), ids());
            self.doubtful.insert(listed);
        }
    }
}
