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

//! The owner, mode, times and extended attributes of a member.
//!
//! | pax key                        | value                                      |
//! | ------------------------------ | ------------------------------------------ |
//! | `SCHILY.xattr.NAME`            | an attribute                               |
//! | `LIBARCHIVE.xattr.NAME`        | an attribute in base64                     |
//! | `RHT.security.selinux`         | the attribute `security.selinux`           |
//! | `SCHILY.acl.access` `.default` | a POSIX ACL as text                        |
//! | `SCHILY.acl.ace`               | an NFSv4 ACL: left out                     |
//! | `SCHILY.fflags`                | the flags of chflags(1): left out          |
//!
//! Whatever raftd would refuse is found here, so that import -n finds it too.

use super::header::{Header, number};
use super::omissions::{FOREIGN_XATTRS, MACOS_FLAGS, MACOS_XATTRS};
use super::owners::{Class, Owners};
use super::pax::Records;
use crate::backup::acl;
use crate::backup::format::{parse_time, record_acl, record_xattr};
use crate::backup::writer::{Kind, Metadata};
use crate::files::report::{Failure, Outcome};
use common::fs::{S_ISGID, S_ISUID, Time};
use common::xattr::{ACL_ACCESS, Namespace, XATTR_LIST_MAX, XATTR_SIZE_MAX, XATTRS_MAX, namespace};
use std::collections::BTreeMap;

/// Stands in for an ID that a file cannot have.  0 would give the file to root.
const NOBODY: u32 = 65534;

type Xattrs = BTreeMap<Vec<u8>, Vec<u8>>;

/// Collects a member's owner, mode, times and extended attributes from its header and pax records.
/// What cannot be stored is left out or replaced, and `omit` is called with a sentence about it.
pub fn metadata(
    header: &Header,
    records: &Records,
    kind: &Kind,
    owners: &mut Owners,
    omit: &mut dyn FnMut(&'static str),
) -> Outcome<Metadata> {
    let fields = header.fields();
    let mode = number(&fields.mode).ok_or_else(|| Failure::error("invalid mode"))?;
    let mut mode = (mode & 0o7777) as u32;
    let mut id = |class, name: &[u8], key, field: &[u8], set_id: u32| {
        let id = match records.get(key) {
            Some(text) => str::from_utf8(text).ok().and_then(|text| text.parse().ok()),
            None => number(field),
        };
        let id = owners.id(class, name, id.and_then(|id| u32::try_from(id).ok()));
        // The largest number means "no change" to chown(2), and Linux cannot show it.
        id.filter(|id| *id != u32::MAX).unwrap_or_else(|| {
            omit("owners or groups that are out of range became 65534");
            mode &= !set_id;
            NOBODY
        })
    };
    let (user, group) = header.owner_names();
    let user = records.get("uname").unwrap_or(user);
    let group = records.get("gname").unwrap_or(group);
    let uid = id(Class::User, user, "uid", &fields.uid, S_ISUID);
    let gid = id(Class::Group, group, "gid", &fields.gid, S_ISGID);

    let in_header = number(&fields.mtime).map(|sec| Time { sec, nsec: 0 });
    let mtime = records.get("mtime").map_or(in_header, parse_time);
    let atime = records.get("atime").map_or(mtime, parse_time);
    if mtime.is_none() || atime.is_none() {
        omit("invalid times were left out");
    }
    let mtime = mtime.or(in_header).unwrap_or_default();

    let mut xattrs = xattrs(records, omit)?;
    let mut has_lost_acl = false;
    xattrs.retain(|name, value| {
        let fault = xattr_fault(name, value, kind);
        has_lost_acl |= fault.is_some() && name == ACL_ACCESS;
        fault.map(&mut *omit).is_none()
    });
    for (name, value) in &mut xattrs {
        if let Ok(Namespace::AclAccess | Namespace::AclDefault) = namespace(name) {
            let texts = records
                .iter()
                .filter(|(key, _)| record_acl(key) == Some(name));
            let text = texts.last().map_or(&[][..], |(_, text)| text);
            owners.map_acl(value, text, omit);
        }
    }
    // Without the ACL, the mode could admit users whom it has excluded.
    if has_lost_acl {
        mode &= !0o077;
    }
    check_sizes(&xattrs)?;
    Ok(Metadata {
        mode,
        uid,
        gid,
        atime: atime.unwrap_or(mtime),
        mtime,
        xattrs: xattrs.into_iter().collect(),
    })
}

/// Collects the extended attributes and ACLs in a member's pax records.  An ACL whose text cannot
/// be used gets an empty value, which is invalid.
fn xattrs(records: &Records, omit: &mut dyn FnMut(&'static str)) -> Outcome<Xattrs> {
    let mut xattrs = Xattrs::new();
    let mut fallbacks = Xattrs::new();
    for (key, value) in records.iter() {
        if let Some((name, value)) = record_xattr(key, value)? {
            xattrs.insert(name, value);
            check_limit("names", xattrs.len(), XATTR_LIST_MAX)?;
            continue;
        }
        match (key, record_acl(key)) {
            // GNU tar writes an empty record for a directory without a default ACL.
            _ if value.is_empty() => {}
            (_, Some(name)) => {
                fallbacks.insert(name.into(), acl::from_text(value).unwrap_or_default());
            }
            (b"RHT.security.selinux", _) => {
                fallbacks.insert(b"security.selinux".into(), value.into());
            }
            (b"SCHILY.fflags", _) if value.split(|byte| *byte == b',').all(is_macos_flag) => {
                omit(MACOS_FLAGS);
            }
            (b"SCHILY.fflags", _) => omit("file flags were left out"),
            _ if key.starts_with(b"SCHILY.acl.") && key != b"SCHILY.acl.type" => omit(FOREIGN_ACL),
            _ => {}
        }
    }
    // An attribute is exact, whereas the text of an ACL may have only the names of users.
    fallbacks.append(&mut xattrs);
    Ok(fallbacks)
}

/// Whether macOS sets this file flag by itself, and the flag protects nothing.
fn is_macos_flag(flag: &[u8]) -> bool {
    matches!(flag, b"hidden" | b"compressed" | b"tracked")
}

pub const FOREIGN_ACL: &str = "NFSv4 or Solaris ACLs were left out";

/// Why a file of this kind cannot have the attribute.
fn xattr_fault(name: &[u8], value: &[u8], kind: &Kind) -> Option<&'static str> {
    const WRONG_TYPE: &str = "extended attributes that the file type cannot have were left out";
    match (namespace(name), kind) {
        (Err(_), _) if name.starts_with(b"com.apple.") => Some(MACOS_XATTRS),
        (Err(_), _) => Some(FOREIGN_XATTRS),
        (Ok(Namespace::User), Kind::Symlink(_) | Kind::Special { .. }) => Some(WRONG_TYPE),
        (Ok(Namespace::AclAccess), Kind::Symlink(_)) => Some(WRONG_TYPE),
        (Ok(Namespace::AclDefault), _) if *kind != Kind::Dir => Some(WRONG_TYPE),
        (Ok(Namespace::AclAccess | Namespace::AclDefault), _) if !acl::is_valid(value) => {
            Some("ACLs that are invalid or name unknown users or groups were left out")
        }
        _ => None,
    }
}

/// Fails if the extended attributes exceed a size limit of the file system.
fn check_sizes(xattrs: &Xattrs) -> Outcome {
    let names: usize = xattrs.keys().map(Vec::len).sum();
    let values = || xattrs.values().map(Vec::len);
    check_limit("a value", values().max().unwrap_or(0), XATTR_SIZE_MAX)?;
    check_limit("names", names + xattrs.len(), XATTR_LIST_MAX)?;
    let total = names + values().sum::<usize>();
    check_limit("a total", total, XATTRS_MAX as usize)
}

fn check_limit(what: &str, size: usize, limit: usize) -> Outcome {
    if size <= limit {
        Ok(())
    } else {
        Err(Failure::Error(format!(
            "extended attributes with {what} of more than {limit} bytes"
        )))
    }
}
