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

//! POSIX ACLs in the extended attribute format of Linux, and how chmod(2) and file creation change
//! them.  The kernel, not this module, checks access against an ACL.

use common::acl::{self, AclEntry, GROUP, GROUP_OBJ, MASK, OTHER, UNDEFINED_ID, USER, USER_OBJ};
use common::fs::FsError;

const RWX: u16 = 0o7;

/// A valid ACL: one entry each for owner, group and other, and a mask if it names users or groups.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Acl(Vec<AclEntry>);

impl Acl {
    pub fn decode(bytes: &[u8]) -> Result<Acl, FsError> {
        let decoded = acl::decode(bytes).map(Acl);
        decoded.filter(Acl::is_valid).ok_or(FsError::Invalid)
    }

    pub fn encode(&self) -> Vec<u8> {
        acl::encode(&self.0)
    }

    /// Whether the tags are in order and each required entry occurs exactly once.
    fn is_valid(&self) -> bool {
        let mut last = 0;
        let mut named = false;
        for e in &self.0 {
            let many = matches!(e.tag, USER | GROUP);
            let after = match e.tag {
                USER_OBJ => last == 0,
                USER | GROUP_OBJ => matches!(last, USER_OBJ | USER),
                GROUP | MASK => matches!(last, GROUP_OBJ | GROUP),
                OTHER => matches!(last, MASK) || last == GROUP_OBJ && !named,
                _ => false,
            };
            if !after || e.perm & !RWX != 0 || many && e.id == UNDEFINED_ID {
                return false;
            }
            named |= many;
            last = e.tag;
        }
        last == OTHER
    }

    /// Returns the permission bits that correspond to the ACL, and whether they express all of it.
    pub fn mode(&self) -> (u32, bool) {
        let mut all = true;
        let mut mode = 0;
        for e in &self.0 {
            let perm = u32::from(e.perm);
            match e.tag {
                USER_OBJ => mode |= perm << 6,
                GROUP_OBJ => mode |= perm << 3,
                OTHER => mode |= perm,
                MASK => {
                    mode = mode & !0o070 | perm << 3;
                    all = false;
                }
                _ => all = false,
            }
        }
        (mode, all)
    }

    pub fn unsafe_bits(&self, uid: u32, gid: u32) -> u32 {
        acl::unsafe_bits(&self.0, uid, gid)
    }

    /// Sets the permissions of the three entries that correspond to the owner, group and other bits
    /// of `mode` to `combine(permissions, bits)`.  The mask, if any, stands for the group.
    fn apply_mode(&mut self, mode: u32, combine: fn(u16, u16) -> u16) {
        let has_mask = self.0.iter().any(|e| e.tag == MASK);
        for e in &mut self.0 {
            let shift = match e.tag {
                USER_OBJ => 6,
                MASK => 3,
                GROUP_OBJ if !has_mask => 3,
                OTHER => 0,
                _ => continue,
            };
            e.perm = combine(e.perm, (mode >> shift) as u16 & RWX);
        }
    }

    /// Replaces the permissions of owner, group and other with those in `mode`, as chmod(2) does.
    pub fn chmod(&mut self, mode: u32) {
        self.apply_mode(mode, |_, bits| bits);
    }

    /// Turns a default ACL into the ACL of a file created with `mode`; returns its permission bits.
    pub fn create(&mut self, mode: u32) -> u32 {
        self.apply_mode(mode, |perm, bits| perm & bits);
        self.mode().0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bytes(entries: &[(u16, u16, u32)]) -> Vec<u8> {
        let entry = |&(tag, perm, id)| AclEntry { tag, perm, id };
        Acl(entries.iter().map(entry).collect()).encode()
    }

    const NO: u32 = UNDEFINED_ID;
    const MINIMAL: [(u16, u16, u32); 3] = [(USER_OBJ, 6, NO), (GROUP_OBJ, 4, NO), (OTHER, 0, NO)];
    const NAMED: [(u16, u16, u32); 6] = [
        (USER_OBJ, 7, NO),
        (USER, 6, 1000),
        (GROUP_OBJ, 5, NO),
        (GROUP, 7, 100),
        (MASK, 6, NO),
        (OTHER, 1, NO),
    ];

    #[test]
    fn validation() {
        for good in [&MINIMAL[..], &NAMED] {
            let bytes = bytes(good);
            assert_eq!(Acl::decode(&bytes).unwrap().encode(), bytes);
            for cut in 0..bytes.len() {
                assert_eq!(Acl::decode(&bytes[..cut]), Err(FsError::Invalid), "{cut}");
            }
            assert!(Acl::decode(&[&bytes[..], b"\0"].concat()).is_err());
        }
        let bad = |entries: &[_]| assert!(Acl::decode(&bytes(entries)).is_err(), "{entries:?}");
        bad(&[]);
        bad(&MINIMAL[1..]);
        bad(&[MINIMAL[1], MINIMAL[0], MINIMAL[2]]);
        bad(&[MINIMAL[0], MINIMAL[0], MINIMAL[1], MINIMAL[2]]);
        bad(&[MINIMAL[0], (USER, 6, 1), MINIMAL[1], MINIMAL[2]]);
        bad(&[MINIMAL[0], (USER, 6, NO), MINIMAL[1], NAMED[4], MINIMAL[2]]);
        bad(&[MINIMAL[0], MINIMAL[1], (OTHER, 8, NO)]);
        bad(&[MINIMAL[0], MINIMAL[1], (0x40, 0, NO), MINIMAL[2]]);
        bad(&[MINIMAL[0], MINIMAL[1], MINIMAL[2], MINIMAL[2]]);
        let mut other = bytes(&MINIMAL);
        other[0] = 1;
        assert!(Acl::decode(&other).is_err());
    }

    #[test]
    fn unused_ids_are_dropped() {
        let odd = bytes(&[(USER_OBJ, 6, 5), (GROUP_OBJ, 4, 6), (OTHER, 0, 7)]);
        assert_eq!(Acl::decode(&odd).unwrap().encode(), bytes(&MINIMAL));
    }

    #[test]
    fn modes() {
        let minimal = Acl::decode(&bytes(&MINIMAL)).unwrap();
        let mut named = Acl::decode(&bytes(&NAMED)).unwrap();
        assert_eq!(minimal.mode(), (0o640, true));
        assert_eq!(named.mode(), (0o761, false));
        named.chmod(0o4504);
        assert_eq!(named.mode(), (0o504, false));
        // chmod changes the mask, not the group entry.
        assert_eq!(named.0[2].perm, 5);
        assert_eq!(named.0[4].perm, 0);
        let mut minimal = minimal;
        minimal.chmod(0o777);
        assert_eq!(minimal.mode(), (0o777, true));
    }

    #[test]
    fn inheritance() {
        let mut named = Acl::decode(&bytes(&NAMED)).unwrap();
        assert_eq!(named.create(0o666), 0o660);
        assert_eq!((named.0[1].perm, named.0[4].perm), (6, 6));
        let mut named = Acl::decode(&bytes(&NAMED)).unwrap();
        assert_eq!(named.create(0o600), 0o600);
        assert_eq!((named.0[2].perm, named.0[4].perm), (5, 0));
        let mut minimal = Acl::decode(&bytes(&MINIMAL)).unwrap();
        assert_eq!(minimal.create(0o777), 0o640);
        assert_eq!(minimal.create(0o040), 0o040);
    }
}
