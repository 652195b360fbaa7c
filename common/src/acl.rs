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

//! The encoding of a POSIX ACL as the value of an extended attribute, as on Linux.
//!
//! Integers are little-endian:
//!
//! | offset | size | field                                          |
//! | ------ | ---- | ---------------------------------------------- |
//! |      0 |    4 | version, 2                                     |
//! |      4 |    8 | each entry: tag 2, permissions 2, uid or gid 4 |

const VERSION: [u8; 4] = 2u32.to_le_bytes();

/// Tags, in the order that entries must have.
pub const USER_OBJ: u16 = 0x01;
pub const USER: u16 = 0x02;
pub const GROUP_OBJ: u16 = 0x04;
pub const GROUP: u16 = 0x08;
pub const MASK: u16 = 0x10;
pub const OTHER: u16 = 0x20;

/// The ID in an entry that names no user or group.
pub const UNDEFINED_ID: u32 = u32::MAX;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AclEntry {
    pub tag: u16,
    pub perm: u16,
    pub id: u32,
}

/// None if the version or the length is wrong.  The entries need not form a valid ACL.
pub fn decode(bytes: &[u8]) -> Option<Vec<AclEntry>> {
    let (entries, []) = bytes.strip_prefix(&VERSION)?.as_chunks::<8>() else {
        return None;
    };
    Some(entries.iter().map(AclEntry::decode).collect())
}

pub fn encode(entries: &[AclEntry]) -> Vec<u8> {
    let entries = entries.iter().flat_map(AclEntry::encode);
    VERSION.into_iter().chain(entries).collect()
}

/// The group and other bits of the mode that would give some user more than the ACL with these
/// `entries` does, in a file of the owner `uid` and the group `gid`.
pub fn unsafe_bits(entries: &[AclEntry], uid: u32, gid: u32) -> u32 {
    let last = entries.iter().rfind(|e| matches!(e.tag, GROUP_OBJ | MASK));
    let mask = last.map_or(0, |e| u32::from(e.perm));
    // Linux then ignores the ACL.
    if mask == 0 {
        return 0;
    }
    let bits = |e: &AclEntry| {
        let denied = 0o7 & !(u32::from(e.perm) & mask);
        match e.tag {
            // A named user may or may not be in the file's group.
            USER if e.id != uid => denied << 3 | denied,
            GROUP_OBJ => denied << 3,
            // A named group takes nothing from a member of the file's group.
            GROUP if e.id != gid => denied,
            _ => 0,
        }
    };
    entries.iter().map(bits).fold(0, |all, bits| all | bits)
}

impl AclEntry {
    fn decode(bytes: &[u8; 8]) -> AclEntry {
        let [a, b, c, d, id @ ..] = *bytes;
        let tag = u16::from_le_bytes([a, b]);
        AclEntry {
            tag,
            perm: u16::from_le_bytes([c, d]),
            id: match tag {
                USER | GROUP => u32::from_le_bytes(id),
                _ => UNDEFINED_ID,
            },
        }
    }

    fn encode(&self) -> [u8; 8] {
        let [a, b] = self.tag.to_le_bytes();
        let [c, d] = self.perm.to_le_bytes();
        let [e, f, g, h] = self.id.to_le_bytes();
        [a, b, c, d, e, f, g, h]
    }
}
