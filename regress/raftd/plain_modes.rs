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

//! The plain mode of files with ACLs, compared with the permission check of Linux.

use super::*;
use common::acl::{self, AclEntry, GROUP, GROUP_OBJ, MASK, UNDEFINED_ID, USER_OBJ};
use common::snapshot::SnapshotKind;
use raftd::fs::{plain_mode, snapshot, xattr};

/// The IDs of the users and groups that own files and are named in ACLs.
const IDS: std::ops::Range<u32> = 1..4;
const WRITE: u32 = 2;

/// A user, the set of its groups as a bit mask, and the permission bits that it asks for at once.
#[derive(Clone, Copy, Debug)]
struct Request {
    uid: u32,
    groups: u32,
    wanted: u32,
}

impl Request {
    fn all() -> impl Iterator<Item = Request> {
        // One further user is never named.
        let users = IDS.start..=IDS.end;
        let callers = users.flat_map(|uid| (0..8).map(move |set| (uid, set << IDS.start)));
        callers.flat_map(|(uid, groups)| {
            (1..8).map(move |wanted| Request {
                uid,
                groups,
                wanted,
            })
        })
    }

    fn is_in(self, gid: u32) -> bool {
        self.groups & 1 << gid != 0
    }

    fn is_within(self, bits: u32) -> bool {
        bits & self.wanted == self.wanted
    }

    /// The check of a kernel without ACLs.
    fn passes_mode(self, attr: &Attr) -> bool {
        match (self.uid == attr.uid, self.is_in(attr.gid)) {
            (true, _) => self.is_within(attr.mode >> 6),
            (false, true) => self.is_within(attr.mode >> 3),
            (false, false) => self.is_within(attr.mode),
        }
    }

    /// The check of acl(5).  Linux skips it if the mask is empty.
    fn passes_on_linux(self, (attr, entries): &(Attr, Vec<AclEntry>)) -> bool {
        let mask = attr.mode >> 3 & 7;
        if self.uid == attr.uid || entries.is_empty() || mask == 0 {
            return self.passes_mode(attr);
        }
        let grants = |e: &AclEntry| self.is_within(u32::from(e.perm) & mask);
        let is_own = |e: &&AclEntry| e.tag == acl::USER && e.id == self.uid;
        if let Some(own) = entries.iter().find(is_own) {
            return grants(own);
        }
        let is_member = |e: &&AclEntry| match e.tag {
            GROUP_OBJ => self.is_in(attr.gid),
            GROUP => self.is_in(e.id),
            _ => false,
        };
        match Vec::from_iter(entries.iter().filter(is_member)) {
            groups if groups.is_empty() => self.is_within(attr.mode),
            groups => groups.into_iter().any(grants),
        }
    }
}

impl Rng {
    fn id(&mut self) -> u32 {
        IDS.start + self.below(IDS.len() as u64) as u32
    }

    /// A valid ACL with a mask.  Most bits are set, or most plain modes would be empty.
    fn acl(&mut self) -> Vec<u8> {
        let mut entries = Vec::new();
        for tag in [USER_OBJ, acl::USER, GROUP_OBJ, GROUP, MASK, acl::OTHER] {
            let ids = match tag {
                acl::USER | GROUP => Vec::from_iter(IDS.filter(|_| self.below(3) == 0)),
                _ => vec![UNDEFINED_ID],
            };
            for id in ids {
                let perm = (self.below(8) | self.below(8)) as u16;
                entries.push(AclEntry { tag, perm, id });
            }
        }
        acl::encode(&entries)
    }
}

impl Tree {
    fn set_acl(&mut self, ino: InodeNo, name: &[u8], acl: Vec<u8>) {
        let op = Op::SetXattr {
            ino,
            name: name.to_vec(),
            how: XattrMode::Any,
            cred: SUPER,
            check: PermCheck::Kernel,
        };
        self.full(op, Payload::new(acl.into())).0.unwrap();
    }

    fn set_access(&mut self, ino: InodeNo, mode: Option<u32>, owner: Option<(u32, u32)>) {
        let (uid, gid) = owner.unzip();
        let set = SetAttr {
            mode,
            uid,
            gid,
            ..SetAttr::default()
        };
        let check = PermCheck::Apply(SUPER);
        self.op(Op::Setattr { ino, set, check }).unwrap();
    }

    fn on_linux(&self, ino: InodeNo) -> (Attr, Vec<AclEntry>) {
        let acl = fs(xattr::get(&self.meta.read(), ino, ACL_ACCESS)).ok();
        let entries = acl.map(|bytes| acl::decode(&bytes).unwrap());
        (self.attr(ino), entries.unwrap_or_default())
    }

    fn plain(&self, ino: InodeNo) -> Attr {
        plain_mode::getattr(&snapshot::Tree::live(&self.meta.read()), ino).unwrap()
    }
}

/// Calls `check` for files and directories with random owners and ACLs, set or inherited.
fn for_random_acls(check: impl Fn(&mut Tree, InodeNo)) {
    let mut t = Tree::new();
    let dir = t.make(mkdir(ROOT, "dir"));
    for seed in 0..2000 {
        let mut rng = Rng(seed);
        t.set_acl(dir, ACL_DEFAULT, rng.acl());
        let name = seed.to_string();
        let mode = (rng.below(0o1000) | rng.below(0o1000)) as u32;
        let ino = if rng.flip() {
            t.make(create_as(dir, &name, mode, USER))
        } else {
            t.make(mkdir_as(dir, &name, mode, USER))
        };
        if rng.flip() {
            t.set_acl(ino, ACL_ACCESS, rng.acl());
        }
        t.set_access(ino, None, Some((rng.id(), rng.id())));
        check(&mut t, ino);
    }
}

#[test]
fn no_user_gets_more_than_on_linux() {
    for_random_acls(|t, ino| {
        let plain = t.plain(ino);
        let linux = t.on_linux(ino);
        for request in Request::all().filter(|it| it.passes_mode(&plain)) {
            assert!(request.passes_on_linux(&linux), "{request:?} {linux:?}");
        }
        assert_eq!(plain.mode & !0o077, linux.0.mode & !0o077);
    });
}

#[test]
fn a_bit_is_cleared_only_if_it_would_leak() {
    for_random_acls(|t, ino| {
        let plain = t.plain(ino);
        let linux = t.on_linux(ino);
        let cleared = linux.0.mode & !plain.mode;
        // A named entry for the file's own group could add to its bits, but is not used.
        let names_group = |e: &AclEntry| e.tag == GROUP && e.id == plain.gid;
        let bits = 0..if linux.1.iter().any(names_group) {
            3
        } else {
            6
        };
        for bit in bits.map(|n| 1 << n).filter(|bit| cleared & bit != 0) {
            let mode = plain.mode | bit;
            let wider = Attr { mode, ..plain };
            let leaks = |it: Request| it.passes_mode(&wider) && !it.passes_on_linux(&linux);
            assert!(Request::all().any(leaks), "{bit:o} {linux:?}");
        }
    });
}

#[test]
fn a_chmod_to_the_plain_mode_widens_nothing() {
    for_random_acls(|t, ino| {
        let plain = t.plain(ino);
        let linux = t.on_linux(ino);
        t.set_access(ino, Some(plain.mode & 0o7777), None);
        assert_eq!(t.plain(ino).mode & !plain.mode, 0, "{linux:?}");
        let after = t.on_linux(ino);
        for request in Request::all().filter(|it| it.passes_on_linux(&after)) {
            assert!(request.passes_on_linux(&linux), "{request:?} {linux:?}");
        }
    });
}

#[test]
fn a_touch_needs_the_write_permission_of_the_plain_mode() {
    let touch = SetAttr {
        atime: Some(SetTime::Now),
        mtime: Some(SetTime::Now),
        ..SetAttr::default()
    };
    for_random_acls(|t, ino| {
        let plain = t.plain(ino);
        let v = t.meta.read();
        for request in Request::all().filter(|it| it.wanted == WRITE) {
            let uid = request.uid;
            // fused sends the file's group if the caller is a member.
            let gid = if request.is_in(plain.gid) {
                plain.gid
            } else {
                0
            };
            let tree = snapshot::Tree::live(&v);
            let denies = plain_mode::denies(&tree, ino, &touch, Cred { uid, gid }).unwrap();
            assert_eq!(denies, uid != plain.uid && !request.passes_mode(&plain));
        }
    });
}

#[test]
fn a_snapshot_has_the_plain_mode_of_its_own_acl() {
    let mut t = Tree::new();
    let f = t.make(create(ROOT, "f"));
    let denied = [(6, None), (0, Some(OTHER.uid)), (4, None)];
    t.set_acl(f, ACL_ACCESS, attributes::acl(&denied, true));
    let take = Op::TakeSnapshot {
        name: "s".into(),
        kind: SnapshotKind::Named,
        pin: None,
    };
    t.op(take).unwrap();
    t.set_acl(f, ACL_ACCESS, attributes::acl(&denied, false));
    assert_eq!(t.plain(f).mode, S_IFREG | 0o654);
    let v = t.meta.read();
    let old = snapshot::Tree::of(&v, snapshot::find(&v, b"s").unwrap().unwrap());
    assert_eq!(plain_mode::getattr(&old, f).unwrap().mode, S_IFREG | 0o600);
}
