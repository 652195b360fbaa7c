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

//! ACLs that were set on Linux, as real nodes show them to OpenBSD (cluster.rs).

#![forbid(unsafe_code)]

use crate::Options;
use crate::client::{Client, Native};
use crate::cluster::Cluster;
use crate::node::Real;
use common::acl::{self, AclEntry, GROUP_OBJ, MASK, OTHER, UNDEFINED_ID, USER, USER_OBJ};
use common::sys::dir::Inode;
use common::xattr::{ACL_ACCESS, ACL_DEFAULT};
use nix::errno::Errno;
use std::fs::File;
use std::time::UNIX_EPOCH;

const NAMED: u32 = 1000;

/// Sets the ACL `name` on Linux.  It grants `NAMED` the bits `perm`, and everyone else all bits.
fn set_acl(c: &Cluster, path: &str, name: &[u8], perm: u16) {
    let entries = [USER_OBJ, USER, GROUP_OBJ, MASK, OTHER].map(|tag| {
        let (perm, id) = match tag {
            USER => (perm, NAMED),
            _ => (7, UNDEFINED_ID),
        };
        AclEntry { tag, perm, id }
    });
    let file = File::open(c.linux.path(path)).unwrap();
    let value = acl::encode(&entries);
    Inode::Open(&file).set_xattr(name, Some(&value)).unwrap();
}

fn mode(m: &impl Client<Real>, path: &str) -> u32 {
    m.stat(path).unwrap().mode & 0o7777
}

/// The stored mode is the same throughout, so only the change of the ACL can end the caching.
#[test]
fn a_changed_acl_restricts_the_mode_at_once() {
    let Some(c) = Cluster::start() else { return };
    c.linux.put("f", b"").unwrap();
    c.linux.mkdir("d", 0o755).unwrap();
    for (perm, plain) in [(7, 0o777), (0, 0o700), (5, 0o755), (1, 0o711), (7, 0o777)] {
        for path in ["f", "d", ""] {
            set_acl(&c, path, ACL_ACCESS, perm);
            // The second stat comes from the cache, if there is a lease.
            assert_eq!([mode(&c.a, path), mode(&c.a, path)], [plain; 2], "{path}");
            assert_eq!(mode(&c.linux, path), 0o777, "{path}");
        }
    }
}

#[test]
fn the_replies_to_changes_have_the_restricted_mode() {
    for ahead in [false, true] {
        let options = Options {
            ahead,
            ..Options::default()
        };
        let Some(c) = Cluster::with_options(options) else {
            return;
        };
        c.linux.mkdir("d", 0o755).unwrap();
        set_acl(&c, "d", ACL_ACCESS, 5);
        set_acl(&c, "d", ACL_DEFAULT, 1);
        for name in (0..20).map(|n| format!("d/{n}")) {
            let file = format!("{name}/f");
            c.a.mkdir(&name, 0o777).unwrap();
            assert_eq!((mode(&c.a, "d"), mode(&c.a, &name)), (0o755, 0o711));
            c.a.put(&file, b"text").unwrap();
            assert_eq!(mode(&c.a, &file), 0o600);
            c.a.chmod(&file, 0o777).unwrap();
            assert_eq!(mode(&c.a, &file), 0o711);
        }
        assert_eq!(mode(&c.b, "d/0/f"), 0o711);
        assert_eq!(mode(&c.linux, "d/0/f"), 0o777);
    }
}

/// dfsd checks this permission itself.
#[test]
fn a_user_whom_the_acl_denies_cannot_touch() {
    let Some(c) = Cluster::start() else { return };
    c.linux.put("f", b"").unwrap();
    let mut user = c.a.clone();
    user.uid = NAMED;
    for (perm, result) in [(4, Err(Errno::EACCES)), (6, Ok(()))] {
        set_acl(&c, "f", ACL_ACCESS, perm);
        let now = (UNIX_EPOCH.elapsed().unwrap().as_secs() as i64, 0);
        assert_eq!(user.utimes("f", now, now), result);
    }
}
