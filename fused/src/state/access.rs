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

//! Permission checks that the kernel leaves out, or may have made with an old mode.

use common::fs::{Attr, S_IFDIR, S_IFMT, SetAttr, SetTime};
use serde::{Deserialize, Serialize};

/// The permission bits.
pub const READ: u32 = 4;
pub const WRITE: u32 = 2;
pub const EXECUTE: u32 = 1;

/// Linux sets this bit in the flags of the OPEN for execve(2).
pub const FMODE_EXEC: i32 = 0x20;

/// What a permission check uses of the attributes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Access {
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
}

impl Access {
    pub fn of(attr: &Attr) -> Access {
        let mode = attr.mode;
        let uid = attr.uid;
        let gid = attr.gid;
        Access { mode, uid, gid }
    }
}

/// The permission bits that an open with `flags` needs.
pub fn wanted_by(flags: i32) -> u32 {
    match flags & libc::O_ACCMODE {
        _ if flags & FMODE_EXEC != 0 => EXECUTE,
        libc::O_RDONLY if flags & libc::O_TRUNC == 0 => READ,
        libc::O_WRONLY => WRITE,
        _ => READ | WRITE,
    }
}

/// The set of Linux capabilities, any of which grants the permission bits `wanted` for `file`.
pub fn overriding_capabilities(file: Access, wanted: u32) -> u64 {
    const DAC_OVERRIDE: u64 = 1 << 1;
    const DAC_READ_SEARCH: u64 = 1 << 2;
    match wanted {
        READ => DAC_OVERRIDE | DAC_READ_SEARCH,
        EXECUTE if file.mode & S_IFMT == S_IFDIR => DAC_OVERRIDE | DAC_READ_SEARCH,
        EXECUTE if file.mode & 0o111 == 0 => 0,
        _ => DAC_OVERRIDE,
    }
}

/// The Linux capabilities with which a caller can do what otherwise needs the owner or root.
pub const CAP_CHOWN: u64 = 1 << 0;
pub const CAP_FOWNER: u64 = 1 << 3;

/// The Linux capabilities that a caller needs to make the changes in `set` to a file that it does
/// not own.  It needs all of them.
pub fn capabilities_for(set: &SetAttr) -> u64 {
    let is_given = |time| matches!(time, Some(SetTime::At(_)));
    let mut needed = 0;
    if set.uid.is_some() || set.gid.is_some() {
        needed |= CAP_CHOWN;
    }
    if set.mode.is_some() || is_given(set.atime) || is_given(set.mtime) {
        needed |= CAP_FOWNER;
    }
    needed
}

/// The tags of acl(5) entries, and the sizes in the extended attribute that holds them.
const USER: u16 = 0x02;
const GROUP_OBJ: u16 = 0x04;
const GROUP: u16 = 0x08;
const HEADER_LEN: usize = 4;
const ENTRY_LEN: usize = 8;

/// Parses an ACL as it is stored in its extended attribute.  Yields the tag, the permission bits
/// and the user or group ID of each entry.
fn entries(acl: &[u8]) -> impl Iterator<Item = (u16, u32, u32)> + '_ {
    let body = acl.get(HEADER_LEN..).unwrap_or_default();
    let (entries, _) = body.as_chunks::<ENTRY_LEN>();
    entries.iter().map(|&[a, b, perm, _, id @ ..]| {
        let tag = u16::from_le_bytes([a, b]);
        (tag, u32::from(perm), u32::from_le_bytes(id))
    })
}

/// Whether user `uid` has the permission bits `wanted` for a file with `attr` and the access ACL
/// `acl`, which may be empty.  Where `is_member` returns None for a group, access is granted only
/// if it would be granted both to a member and to a non-member.
pub fn is_permitted(
    attr: Access,
    acl: &[u8],
    uid: u32,
    is_member: impl Fn(u32) -> Option<bool>,
    wanted: u32,
) -> bool {
    let grants = |bits: u32| bits & wanted == wanted;
    if uid == 0 || uid == attr.uid {
        return uid == 0 || grants(attr.mode >> 6);
    }
    // With an ACL, the group bits of the mode are its mask.
    let mask = attr.mode >> 3 & 7;
    let mut groups = Vec::from_iter(acl.is_empty().then_some((attr.gid, mask)));
    for (tag, perm, id) in entries(acl) {
        match tag {
            USER if id == uid => return grants(perm & mask),
            GROUP_OBJ => groups.push((attr.gid, perm & mask)),
            GROUP => groups.push((id, perm & mask)),
            _ => (),
        }
    }
    let mut is_other = true;
    for (group, perm) in groups {
        match (is_member(group), grants(perm)) {
            (Some(true), true) => return true,
            (Some(true) | None, false) => is_other = false,
            _ => (),
        }
    }
    is_other && grants(attr.mode)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mode_and_acl_decide() {
        let entry = |tag: u16, perm: u16, id: u32| {
            [
                &tag.to_le_bytes()[..],
                &perm.to_le_bytes(),
                &id.to_le_bytes(),
            ]
            .concat()
        };
        let acl = [vec![2, 0, 0, 0], entry(USER, 6, 7), entry(GROUP_OBJ, 0, 0)];
        let acl = [acl.concat(), entry(GROUP, 6, 30)].concat();
        // The mode, whether there is an ACL, the user, its group if known, and whether it may write.
        for (mode, has_acl, uid, group, may) in [
            (0o000, false, 0, None, true),
            (0o466, false, 1, Some(10), false),
            (0o600, false, 1, None, true),
            (0o620, false, 2, Some(10), true),
            (0o602, false, 2, Some(10), false),
            (0o602, false, 2, Some(20), true),
            (0o602, false, 2, None, false),
            (0o622, false, 2, None, true),
            (0o660, true, 7, Some(20), true),
            (0o646, true, 7, Some(20), false),
            (0o666, true, 2, Some(10), false),
            (0o660, true, 2, Some(30), true),
            (0o660, true, 2, Some(20), false),
        ] {
            let attr = Access {
                mode,
                uid: 1,
                gid: 10,
            };
            let acl = if has_acl { &acl[..] } else { &[] };
            let is_member = |of| group.map(|group| group == of);
            let got = is_permitted(attr, acl, uid, is_member, 2);
            assert_eq!(got, may, "{mode:o} {has_acl} {uid} {group:?}");
        }
    }
}
