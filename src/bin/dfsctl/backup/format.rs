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

//! The archive format, which export writes and import reads.
//!
//! An archive is a pax archive with these members, in this order:
//!
//! | member           | contents                                                                |
//! | ---------------- | ----------------------------------------------------------------------- |
//! | `.dfsd/begin`    | `Begin`: the snapshot, the base of an increment, the quotas             |
//! | `.dfsd/removed`  | in an increment: the topmost removed paths, `./a/b` and a NUL each      |
//! | `./`, `./a/` ... | the tree, depth first in name order; only `./name` if it is a file      |
//! | `.dfsd/lost`     | after damage: one line for each loss; a long list continues in `lost.N` |
//! | `.dfsd/end`      | `End`: the number and the CRC of the members before it                  |
//!
//! Only the members of the tree begin with `./`.  If the tree has a `.dfsd` at its top, dfsd's own
//! members are in `.dfsd.1`, `.dfsd.2` and so on, so that tar overwrites nothing.  `begin` and `end`
//! are lines of a key, a space and a value; a reader ignores unknown keys and unknown own members.
//!
//! An increment has the added and modified entries whole, every directory above an added, modified
//! or removed entry, and all names of a file if it has one of them.  An entry whose type has changed
//! is also listed as removed.  GNU tar and bsdtar keep the extended attributes that an increment
//! removes from a directory.
//!
//! | pax key                          | value                                                  |
//! | -------------------------------- | ------------------------------------------------------ |
//! | `path` `linkpath` `size` `uid` `gid` `mtime` | whatever does not fit the ustar header     |
//! | `hdrcharset`                     | `BINARY`, if one of the two paths is not UTF-8         |
//! | `SCHILY.xattr.NAME`              | an attribute; NAME has `%`, `=` and non-UTF-8 as `%XX` |
//! | `SCHILY.acl.access` `.default`   | an ACL as text, with numeric IDs                       |
//! | `GNU.sparse.*`                   | GNU's sparse format 1.0, on request                    |
//!
//! Other programs misread rare members.  GNU tar and bsdtar alter attribute names that are not
//! UTF-8.  bsdtar also alters those with `=` or `%`, can compose the accents in long file names,
//! and misreads fractional times before 1970.  The tar and pax of OpenBSD report an error for a
//! path or attribute of more than about 3000 bytes.

use super::acl;
use crate::files::escape;
use crate::files::report::{Failure, Outcome};
use common::fs::{Attr, S_IFMT, Time};
use common::identity::ClusterId;
use common::xattr::{ACL_ACCESS, ACL_DEFAULT};
use std::fmt::{self, Write};
use std::str::FromStr;

/// The names of dfsd's own members, within their directory.
pub const BEGIN: &[u8] = b"begin";
pub const REMOVED: &[u8] = b"removed";
pub const LOST: &[u8] = b"lost";
pub const END: &[u8] = b"end";

/// The largest `begin` member, in bytes.
pub const BEGIN_MAX: usize = 8 << 20;

/// The most bytes and components of a path.  Each member repeats the names of all directories above
/// it, so an archive that reaches either limit has more than 16 GiB of names.
pub const PATH_MAX: usize = 4 << 20;
pub const DEPTH_MAX: usize = 1 << 17;

pub const S_IFIFO: u32 = 0o010000;
pub const S_IFCHR: u32 = 0o020000;
pub const S_IFBLK: u32 = 0o060000;
pub const S_IFSOCK: u32 = 0o140000;

const MAGIC: &str = "dfsd-archive";
const VERSION: &str = "1";
const XATTR_KEY: &str = "SCHILY.xattr.";
const BASE64_XATTR_KEY: &str = "LIBARCHIVE.xattr.";
const ACL_KEYS: [(&[u8], &str); 2] = [
    (ACL_ACCESS, "SCHILY.acl.access"),
    (ACL_DEFAULT, "SCHILY.acl.default"),
];
const NANOSECONDS: u32 = 1_000_000_000;

/// The name and the value of an extended attribute.
pub type Xattr = (Vec<u8>, Vec<u8>);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Begin {
    pub cluster: String,
    /// The identity of that cluster, if it has one.
    pub id: Option<ClusterId>,
    /// The cluster from whose archive the tree was imported there, if any.
    pub origin: Option<ClusterId>,
    pub snapshot: String,
    /// The log index of the snapshot.
    pub index: u64,
    /// The exported path, from the root of the file system.
    pub path: Vec<u8>,
    pub base: Option<Base>,
    /// All quotas of the tree, also in an increment.
    pub quotas: Vec<Quota>,
}

/// The tree to which an increment applies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Base {
    pub snapshot: String,
    pub fingerprint: Fingerprint,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Quota {
    /// Relative to the top of the tree, and empty for the top itself.
    pub path: Vec<u8>,
    pub bytes: u64,
    pub inodes: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct End {
    /// The members before this one.  An extended header is part of the member that follows it.
    pub members: u64,
    /// The CRC-32C of all bytes before the header of this member, which has no extended header.
    pub crc: u32,
    /// The number of lines in the `lost` members.
    pub lost: u64,
}

/// Identifies a tree by the attributes that an import reproduces.  It detects mistakes, not forgery.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Fingerprint(u64);

/// Fails if import would refuse a member name, such as `./a/b/`, for its size.
pub fn check_path(name: &[u8]) -> Outcome {
    if name.len() > PATH_MAX {
        return Err(Failure::Error(format!("path longer than {PATH_MAX} bytes")));
    }
    let names = name.split(|byte| *byte == b'/');
    let mut names = names.filter(|name| !matches!(*name, b"" | b"."));
    if name.len() > DEPTH_MAX && names.nth(DEPTH_MAX).is_some() {
        Err(Failure::Error(format!(
            "path deeper than {DEPTH_MAX} levels"
        )))
    } else {
        Ok(())
    }
}

/// The `number`th choice for the directory of dfsd's own members.
pub fn own_directory_name(number: u64) -> String {
    match number {
        0 => ".dfsd".into(),
        _ => format!(".dfsd.{number}"),
    }
}

/// The directory of dfsd's own members, with its slash, from the name of the first member.  None
/// if another program has written the archive.
pub fn own_directory(first_member: &[u8]) -> Option<&[u8]> {
    let directory = first_member.strip_suffix(BEGIN)?;
    match directory.strip_prefix(b".dfsd")?.strip_suffix(b"/")? {
        [] => Some(directory),
        [b'.', number @ ..] if is_digits(number) => Some(directory),
        _ => None,
    }
}

impl Begin {
    /// Formats the archive's first member, as lines of a key and a value.  Writing to a `String`
    /// cannot fail, so those results are ignored.
    pub fn encode(&self) -> Vec<u8> {
        let mut text = format!("{MAGIC} {VERSION}\n");
        let _ = writeln!(text, "cluster {}", quote(self.cluster.as_bytes()));
        for (key, id) in [("id", self.id), ("origin", self.origin)] {
            let _ = id.map(|id| writeln!(text, "{key} {id}"));
        }
        let _ = writeln!(text, "snapshot {}", quote(self.snapshot.as_bytes()));
        let _ = writeln!(text, "index {}\npath {}", self.index, quote(&self.path));
        if let Some(base) = &self.base {
            let name = quote(base.snapshot.as_bytes());
            let _ = writeln!(text, "base {} {name}", base.fingerprint);
        }
        for quota in &self.quotas {
            let path = quote(&quota.path);
            let _ = writeln!(text, "quota {} {} ./{path}", quota.bytes, quota.inodes);
        }
        text.into()
    }

    pub fn decode(bytes: &[u8]) -> Outcome<Begin> {
        let invalid = || Failure::error("archive has an invalid begin member");
        let mut fields = fields(bytes).ok_or_else(invalid)?;
        match fields.next() {
            Some((MAGIC, VERSION)) => {}
            Some((MAGIC, _)) => return Err(Failure::error("archive needs a newer dfsctl")),
            _ => return Err(invalid()),
        }
        let mut begin = Begin::default();
        let valid = fields.try_for_each(|(key, value)| begin.set(key, value));
        valid.map(|()| begin).ok_or_else(invalid)
    }

    /// Stores the value of one line of the begin member.  Returns None if it is malformed.  Unknown
    /// keys are ignored, so that later releases can add some.
    fn set(&mut self, key: &str, value: &str) -> Option<()> {
        // Escaped, because messages show these names.
        let name = |value: &str| escape(&unquote(value.as_bytes()));
        match key {
            "cluster" => self.cluster = name(value),
            "id" => self.id = Some(value.parse().ok()?),
            "origin" => self.origin = Some(value.parse().ok()?),
            "snapshot" => self.snapshot = name(value),
            "index" => self.index = value.parse().ok()?,
            "path" => self.path = unquote(value.as_bytes()),
            "base" => {
                let (fingerprint, snapshot) = value.split_once(' ')?;
                self.base = Some(Base {
                    snapshot: name(snapshot),
                    fingerprint: Fingerprint(u64::from_str_radix(fingerprint, 16).ok()?),
                });
            }
            "quota" => {
                let mut words = value.splitn(3, ' ');
                self.quotas.push(Quota {
                    bytes: words.next()?.parse().ok()?,
                    inodes: words.next()?.parse().ok()?,
                    path: unquote(words.next()?.strip_prefix("./")?.as_bytes()),
                });
            }
            _ => {}
        }
        Some(())
    }
}

impl End {
    pub fn encode(&self) -> Vec<u8> {
        let End { members, crc, lost } = self;
        format!("members {members}\ncrc32c {crc}\nlost {lost}\n").into()
    }

    pub fn decode(bytes: &[u8]) -> Outcome<End> {
        fn number<T: FromStr>(bytes: &[u8], key: &str) -> Outcome<T> {
            let field = fields(bytes).and_then(|mut all| all.find(|field| field.0 == key));
            let number = field.and_then(|(_, value)| value.parse().ok());
            number.ok_or_else(|| Failure::error("archive has an invalid end member"))
        }
        Ok(End {
            members: number(bytes, "members")?,
            crc: number(bytes, "crc32c")?,
            lost: number(bytes, "lost")?,
        })
    }
}

/// The key and the value of each line.
fn fields(bytes: &[u8]) -> Option<impl Iterator<Item = (&str, &str)>> {
    let lines = str::from_utf8(bytes).ok()?.strip_suffix('\n')?.split('\n');
    Some(lines.map(|line| line.split_once(' ').unwrap_or((line, ""))))
}

impl Fingerprint {
    /// Adds an entry; the order does not matter.  The top of the tree, whose path is empty, and
    /// sockets, which no archive has, do not count.
    pub fn add(&mut self, path: &[u8], attr: &Attr, target: &[u8], xattrs: &[Xattr]) {
        let kind = attr.mode & S_IFMT;
        if path.is_empty() || kind == S_IFSOCK {
            return;
        }
        // FNV-1a, with the length before each field.
        let mut hash = 0xcbf2_9ce4_8422_2325_u64;
        let mut feed = |field: &[u8]| {
            for byte in (field.len() as u32).to_le_bytes().iter().chain(field) {
                hash = (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3);
            }
        };
        feed(path);
        feed(target);
        let mode = if attr.is_symlink() { kind } else { attr.mode };
        let is_device = matches!(kind, S_IFCHR | S_IFBLK);
        let rdev = if is_device { attr.rdev } else { 0 };
        for number in [mode, attr.uid, attr.gid, rdev] {
            feed(&number.to_le_bytes());
        }
        if attr.is_file() {
            feed(&attr.size.to_le_bytes());
        }
        if !attr.is_dir() {
            feed(&attr.mtime.sec.to_le_bytes());
            feed(&attr.mtime.nsec.to_le_bytes());
        }
        for (name, value) in xattrs {
            feed(name);
            feed(value);
        }
        // The finalizer of SplitMix64, so that similar changes do not cancel out in the sum.
        hash = (hash ^ hash >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        hash = (hash ^ hash >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        self.0 = self.0.wrapping_add(hash ^ hash >> 31);
    }
}

impl fmt::Display for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// The pax key and value for an extended attribute.
pub fn xattr_record(name: &[u8], value: &[u8]) -> (String, Vec<u8>) {
    let key = ACL_KEYS.iter().find(|(acl, _)| *acl == name);
    match key.and_then(|(_, key)| Some((key, acl::to_text(value)?))) {
        Some((key, text)) => (key.to_string(), text.into()),
        // GNU tar decodes only these two characters.
        None => (
            XATTR_KEY.to_string() + &percent_encode(name, |c| matches!(c, '%' | '=')),
            value.into(),
        ),
    }
}

/// The extended attribute that a pax record holds, if it holds one other than an ACL as text.
pub fn record_xattr(key: &[u8], value: &[u8]) -> Outcome<Option<Xattr>> {
    if let Some(name) = key.strip_prefix(BASE64_XATTR_KEY.as_bytes()) {
        let invalid = || Failure::Error(format!("invalid {:.300} in a pax header", escape(key)));
        return Ok(Some((
            unquote(name),
            from_base64(value).ok_or_else(invalid)?,
        )));
    }
    let name = key.strip_prefix(XATTR_KEY.as_bytes());
    Ok(name.map(|name| (unquote(name), value.into())))
}

/// The name of the ACL whose text a pax record with this key holds.
pub fn record_acl(key: &[u8]) -> Option<&'static [u8]> {
    let found = ACL_KEYS.iter().find(|(_, acl)| acl.as_bytes() == key);
    found.map(|(name, _)| *name)
}

/// Decodes base64, whose padding is optional.  Returns None if `text` is malformed.
fn from_base64(text: &[u8]) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    let mut bits = 0_u32;
    let mut count = 0;
    for byte in text.iter().filter(|byte| !b"=\r\n".contains(byte)) {
        let digit = match byte {
            b'A'..=b'Z' => byte - b'A',
            b'a'..=b'z' => byte - b'a' + 26,
            b'0'..=b'9' => byte - b'0' + 52,
            b'+' => 62,
            b'/' => 63,
            _ => return None,
        };
        bits = bits << 6 | u32::from(digit);
        count += 6;
        if count >= 8 {
            count -= 8;
            bytes.push((bits >> count) as u8);
        }
    }
    (count < 6).then_some(bytes)
}

/// Turns any bytes into one line of UTF-8.
fn quote(bytes: &[u8]) -> String {
    percent_encode(bytes, |c| c == '%' || c.is_ascii_control())
}

/// Writes invalid UTF-8, and the ASCII characters that `is_special` selects, as `%XX`.
fn percent_encode(bytes: &[u8], is_special: fn(char) -> bool) -> String {
    let mut text = String::new();
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            if is_special(c) {
                text += &format!("%{:02X}", u32::from(c));
            } else {
                text.push(c);
            }
        }
        text.extend(chunk.invalid().iter().map(|byte| format!("%{byte:02X}")));
    }
    text
}

/// Decodes each `%XX`.  Any other `%` stands for itself.
fn unquote(mut text: &[u8]) -> Vec<u8> {
    let digit = |byte: &u8| char::from(*byte).to_digit(16);
    let mut bytes = Vec::with_capacity(text.len());
    while let [first, rest @ ..] = text {
        let code = match rest {
            [high, low, after @ ..] if *first == b'%' => {
                let digits = digit(high).zip(digit(low));
                digits.map(|(high, low)| ((high << 4 | low) as u8, after))
            }
            _ => None,
        };
        let (byte, rest) = code.unwrap_or((*first, rest));
        bytes.push(byte);
        text = rest;
    }
    bytes
}

fn is_digits(text: &[u8]) -> bool {
    !text.is_empty() && text.iter().all(u8::is_ascii_digit)
}

/// A time as a decimal number of seconds.
pub fn time_text(Time { sec, nsec }: Time) -> String {
    match (sec, nsec) {
        (_, 0) => sec.to_string(),
        (0.., _) => format!("{sec}.{nsec:09}"),
        _ => format!("-{}.{:09}", -(sec + 1), NANOSECONDS.saturating_sub(nsec)),
    }
}

/// The inverse of `time_text`.  Digits beyond the nanosecond are dropped.
pub fn parse_time(text: &[u8]) -> Option<Time> {
    let text = str::from_utf8(text).ok()?;
    let (whole, fraction) = text.split_once('.').unwrap_or((text, "0"));
    if !is_digits(fraction.as_bytes()) {
        return None;
    }
    let sec: i64 = whole.parse().ok()?;
    let nsec: u32 = format!("{fraction:0<9.9}").parse().ok()?;
    let (sec, nsec) = if whole.starts_with('-') && nsec != 0 {
        (sec.checked_sub(1)?, NANOSECONDS - nsec)
    } else {
        (sec, nsec)
    };
    Some(Time { sec, nsec })
}

/// The major and minor number in `Attr::rdev`, which has the encoding of Linux.
pub fn split_device(rdev: u32) -> (u32, u32) {
    (rdev >> 8 & 0xfff, rdev & 0xff | rdev >> 12 & 0xf_ff00)
}

/// The inverse of `split_device`; None if a number is too large.
pub fn join_device(major: u32, minor: u32) -> Option<u32> {
    let fits = major <= 0xfff && minor <= 0xf_ffff;
    fits.then_some(major << 8 | minor & 0xff | (minor & !0xff) << 12)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn own_members() {
        let quota = |path: &[u8]| Quota {
            path: path.into(),
            bytes: 1 << 40,
            inodes: 0,
        };
        let begin = Begin {
            cluster: "test".into(),
            id: Some(ClusterId([1, 2])),
            origin: Some(ClusterId([3, 4])),
            snapshot: "new".into(),
            index: 7,
            path: b"/a b".into(),
            base: Some(Base {
                snapshot: "old".into(),
                fingerprint: Fingerprint(0xf00),
            }),
            quotas: vec![quota(b""), quota(b"a %41\n\xff/b ")],
        };
        assert_eq!(Begin::decode(&begin.encode()), Ok(begin));
        for bad in ["", "dfsd-archive 2\n", "dfsd-archive 1\nquota 1 ./\n"] {
            assert!(Begin::decode(bad.as_bytes()).is_err(), "{bad}");
        }
        assert_eq!(End::decode(&End::default().encode()), Ok(End::default()));
        assert!(End::decode(b"members 1\nlost 0\n").is_err());
        assert_eq!(own_directory(b".dfsd.12/begin"), Some(&b".dfsd.12/"[..]));
        for foreign in ["./.dfsd/begin", ".dfsd./begin", ".dfsdx/begin", "begin"] {
            assert_eq!(own_directory(foreign.as_bytes()), None, "{foreign}");
        }
    }

    #[test]
    fn path_limits() {
        let deep = |levels| format!("./{}", "d/".repeat(levels));
        assert_eq!(check_path(deep(DEPTH_MAX).as_bytes()), Ok(()));
        assert!(check_path(deep(DEPTH_MAX + 1).as_bytes()).is_err());
        assert!(check_path(&vec![b'x'; PATH_MAX + 1]).is_err());
    }

    #[test]
    fn times() {
        for (sec, nsec, text) in [
            (5, 0, "5"),
            (5, 10, "5.000000010"),
            (-1, 750_000_000, "-0.250000000"),
            (i64::MIN, 1, "-9223372036854775807.999999999"),
        ] {
            assert_eq!(time_text(Time { sec, nsec }), text);
            assert_eq!(parse_time(text.as_bytes()), Some(Time { sec, nsec }));
        }
        assert_eq!(parse_time(b"1.5"), parse_time(b"1.5000000009"));
        for bad in ["", ".5", "1.-5", "1e3", "-9223372036854775808.5"] {
            assert_eq!(parse_time(bad.as_bytes()), None, "{bad}");
        }
    }

    #[test]
    fn attribute_names_and_devices() {
        let (key, value) = xattr_record(b"user.a=%41\xff", b"\0");
        assert_eq!(key, "SCHILY.xattr.user.a%3D%2541%FF");
        let xattr = (b"user.a=%41\xff".to_vec(), vec![0]);
        assert_eq!(record_xattr(key.as_bytes(), &value), Ok(Some(xattr)));
        let xattr = (b"user.a=".to_vec(), b"\0\xfb\xff!".to_vec());
        let key = b"LIBARCHIVE.xattr.user.a%3D";
        assert_eq!(record_xattr(key, b"APv/IQ"), Ok(Some(xattr)));
        assert!(record_xattr(key, b"APv/I").is_err());
        assert_eq!(unquote(b"%4%zz%"), b"%4%zz%");
        assert_eq!(join_device(0xabc, 0x12345), Some(0x123a_bc45));
        assert_eq!(split_device(0x123a_bc45), (0xabc, 0x12345));
        assert_eq!(join_device(0x1000, 0), None);
    }
}
