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

//! Keeps file names from the users other than root who may use the control socket.  They see only
//! the paths of mounts and quotas.

use super::Node;
use crate::fs::{dirent, inode, xattr};
use common::ctl::CtlRep;
use common::fs::InodeNo;
use common::xattr::ACL_ACCESS;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

/// How each text with a private part begins, and what precedes that part.  Peers report their
/// problems as formatted text, without knowing which user has asked.
const PRIVATE: [(&str, &str); 4] = [
    ("command ", " "),
    ("hook ", " /"),
    ("mount ", ": shows /"),
    ("verify: ", " \""),
];

/// Hides the file names and commands in `record` from a user other than root, by cutting its text
/// where the private part begins.
pub fn redact(mut record: CtlRep) -> CtlRep {
    let text = match &mut record {
        CtlRep::Problem(problem) => Some(&mut problem.text),
        CtlRep::Source(source) => Some(&mut source.source),
        CtlRep::Summary(summary) => summary.alarm.as_mut(),
        _ => None,
    };
    let Some(text) = text else { return record };
    for (start, marker) in PRIVATE {
        if let Some((public, _)) = text.split_once(marker).filter(|_| text.starts_with(start)) {
            *text = format!("{public}{marker}... (only root sees the rest)");
        }
    }
    record
}

impl Node {
    /// The last existing directory on `path`, if the path leads through one that user `uid` may be
    /// unable to search.  The caller answers for that directory, so as not to reveal which names
    /// exist.  raftd does not know the user's groups, so both group and others must be allowed.
    pub(super) fn private_end(&self, path: &Path, uid: u32) -> Option<InodeNo> {
        let (root, path) = self.locate(path).ok().filter(|_| uid != 0)?;
        let v = self.consensus.store.meta().read();
        let mut dir = inode::getattr(&v, root).ok()?;
        let mut is_private = false;
        for name in path.iter().filter(|name| *name != "/") {
            let has_acl = xattr::get(&v, dir.ino, ACL_ACCESS).is_ok();
            is_private |= dir.uid != uid && (dir.mode & 0o011 != 0o011 || has_acl);
            match dirent::lookup(&v, dir.ino, name.as_bytes()) {
                Ok(next) if next.is_dir() => dir = next,
                _ => break,
            }
        }
        is_private.then_some(dir.ino)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::meta::schema::describe;
    use common::ctl::health::{CtlProblem, Severity};

    #[test]
    fn a_difference_loses_only_its_name() {
        let alarm = |what: &str| {
            let text = format!("verify: {what}");
            CtlRep::Problem(CtlProblem::new(Severity::Warning, "verify", text, ""))
        };
        let cut = alarm("directory 7: name \"... (only root sees the rest)");
        assert_eq!(redact(alarm(&describe(b"d\0\0\0\0\0\0\0\x07plan"))), cut);
        assert_eq!(redact(alarm("inode 7")), alarm("inode 7"));
    }
}
