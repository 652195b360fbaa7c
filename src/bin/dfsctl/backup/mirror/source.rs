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

//! `.dfsd/source`: where a mirror comes from.  The mirror may be the last copy of its files, so a
//! cluster that has not had them must not update it.
//!
//! | line                  | contents                                                             |
//! | --------------------- | -------------------------------------------------------------------- |
//! | `CLUSTER:PATH`        | the name of the cluster, and the path                                |
//! | `INDEX`               | the highest log index whose state the mirror may contain             |
//! | `INODE INODE`         | the local inode numbers of the mirror and of `.dfsd`                 |
//! | `recovery INDEX TIME` | the last forced recovery or salvage before the last run, or two 0s   |
//! | `id ID`               | the identity of the cluster, if it had one                           |
//!
//! Earlier releases wrote only the first three lines.  An empty file accepts any source.

use super::own::{Claim, SOURCE, is_unused};
use super::state::{Records, packed};
use crate::backup::diff::{Pair, Step, Walk};
use crate::backup::status;
use crate::backup::tree::Tree;
use crate::files::escape;
use crate::files::report::{Failure, Outcome};
use crate::files::session::Session;
use crate::output::visible;
use common::ctl::CtlReq;
use common::fs::InodeNo;
use common::identity::{ClusterId, ClusterIdentity};
use common::msg::{FsOp, FsRep};
use common::transaction::TreePath;
use std::fmt;
use std::path::Path;

const OTHER_CLUSTER: &str = "is a mirror of another cluster of this name";

/// The first log index after a forced recovery or salvage, and its time in seconds since 1970.
type Recovery = (u64, i64);
const NO_RECOVERY: Recovery = (0, 0);

/// The snapshot that is to be copied, and its cluster.
pub struct Source {
    name: String,
    path: TreePath,
    index: u64,
    /// The log index of the node.
    applied: u64,
    identity: Option<ClusterIdentity>,
    /// Oldest first.
    recoveries: Vec<Recovery>,
}

/// The contents of the file.
#[derive(Debug, PartialEq, Eq)]
pub struct Origin {
    name: String,
    index: u64,
    inodes: String,
    recovery: Option<Recovery>,
    id: Option<ClusterId>,
}

impl Source {
    /// Describes `path` in the snapshot `tree`, and asks raftd for its log index and past
    /// recoveries.
    pub fn new(socket: &Path, tree: &Tree, path: &TreePath) -> Outcome<Source> {
        let applied = status::summary(socket)?.applied;
        let recoveries = status::show(socket, &CtlReq::ShowRecoveries)?.recoveries;
        Ok(Source {
            name: format!("{}:{}", tree.cluster, escape(&path.0)),
            path: path.clone(),
            index: tree.index,
            applied,
            identity: tree.identity,
            recoveries: recoveries.iter().map(|r| (r.index, r.time)).collect(),
        })
    }

    /// Fails unless the mirror may be updated from `tree`.  Returns the origin that it then has.
    pub fn admit(&self, session: &mut Session, tree: &Tree, claim: &Claim) -> Outcome<Origin> {
        let mut new = self.origin(claim.inodes().map_err(Failure::error)?);
        let found = claim.source().map_err(Failure::error)?;
        let Some((text, written)) = found.filter(|(text, _)| !text.trim().is_empty()) else {
            return Ok(new);
        };
        let old =
            Origin::parse(&text).ok_or_else(|| refusal("has a damaged record of its source"))?;
        if old.name != new.name {
            let names = visible(&format!("{}, not {}", old.name, new.name));
            return Err(refusal(&format!("is a mirror of {names}")));
        }
        if old.inodes != new.inodes {
            return Err(refusal("is a copy of a mirror"));
        }
        self.check_history(&old, written).map_err(refusal)?;
        if old.id.is_none() && !has_common_past(session, tree, &self.path, claim, written)? {
            return Err(refusal(
                "has no file in common with the cluster, which may be a new one of this name",
            ));
        }
        new.index = new.index.max(old.index);
        Ok(new)
    }

    /// The new contents of `.dfsd/source`, for the mirror whose local inode numbers are `inodes`.
    fn origin(&self, inodes: String) -> Origin {
        Origin {
            name: self.name.clone(),
            index: self.index,
            inodes,
            recovery: Some(self.recoveries.last().copied().unwrap_or(NO_RECOVERY)),
            id: self.identity.map(|identity| identity.id),
        }
    }

    /// Fails unless the state in the mirror is part of this cluster's past.  `written` is the time
    /// of the last run.
    fn check_history(&self, old: &Origin, written: i64) -> Result<(), &'static str> {
        if old.id.is_some() && old.id != self.identity.map(|identity| identity.id) {
            return Err(OTHER_CLUSTER);
        }
        let is_unseen = |(index, time): Recovery| match old.recovery {
            Some((seen, _)) => index > seen,
            None => time >= written,
        };
        let is_rolled_back = self
            .recoveries
            .iter()
            .any(|r| is_unseen(*r) && r.0 <= old.index);
        // Another node was recovered too, or a later rollback went behind that recovery.
        let is_other_branch = old
            .recovery
            .is_some_and(|r| r != NO_RECOVERY && !self.recoveries.contains(&r));
        if is_rolled_back || is_other_branch {
            return Err("may have files that the cluster has lost in a recovery or salvage");
        }
        if old.index > self.applied {
            return Err("is newer than the cluster");
        }
        // Every run after that index would have recorded the identity.
        match (old.id, self.identity) {
            (None, Some(identity)) if old.index > identity.index => Err(OTHER_CLUSTER),
            _ => Ok(()),
        }
    }
}

fn refusal(problem: &str) -> Failure {
    Failure::Error(format!(
        "{problem}: use a new directory, or empty its file .dfsd/{SOURCE} to overwrite it"
    ))
}

/// Guesses whether a mirror without a cluster identity came from this cluster.  Inode numbers only
/// grow, so in the mirror's cluster, those up to the highest in the mirror belong to older files or
/// are gone.  A new cluster has used them later.  If all are gone, nothing tells the two apart, and
/// only a `path` without files is refused.
fn has_common_past(
    session: &mut Session,
    tree: &Tree,
    path: &TreePath,
    claim: &Claim,
    written: i64,
) -> Outcome<bool> {
    let keys = Records::open(&claim.own).map(|stamp| stamp.source_key());
    let (highest, latest) = match keys.fold((0, 0), |a, b| (b.0.max(a.0), b.1.max(a.1))) {
        // The state is missing, as after an interrupted first run.
        (_, 0) => (u64::MAX, packed(written, 0)),
        found => found,
    };
    let mut is_reused = false;
    let mut has_files = false;
    let mut walk = Walk::single(Some(tree.root_node(session)?));
    while let Some(step) = walk.next(session)? {
        let node = match step {
            Step::Entry(Pair { new: Some(it), .. }) if !walk.path().is_empty() => it,
            Step::Unreadable(failure) => return Err(failure),
            _ => continue,
        };
        let mut names = walk.path().split(|byte| *byte == b'/');
        has_files |= !node.attr.is_dir() && path.names().all(|name| names.next() == Some(name));
        if node.ino() <= highest {
            let ino = InodeNo(node.ino());
            let birth = match session.call(FsOp::BirthTime { ino })? {
                Ok(FsRep::BirthTime(birth)) => birth,
                // Only the snapshot still has the file.
                _ => Some(node.attr.ctime),
            };
            if birth.is_none_or(|time| packed(time.sec, time.nsec) <= latest) {
                return Ok(true);
            }
            is_reused = true;
        }
    }
    Ok(has_files && !is_reused || is_unused(&claim.top).map_err(Failure::error)?)
}

impl Origin {
    fn parse(text: &str) -> Option<Origin> {
        let mut lines = text.lines();
        let mut origin = Origin {
            name: lines.next()?.into(),
            index: lines.next()?.parse().ok()?,
            inodes: lines.next()?.into(),
            recovery: None,
            id: None,
        };
        for line in lines {
            match line.split(' ').collect::<Vec<_>>()[..] {
                ["recovery", index, time] => {
                    origin.recovery = Some((index.parse().ok()?, time.parse().ok()?));
                }
                ["id", id] => origin.id = Some(id.parse().ok()?),
                _ => {}
            }
        }
        Some(origin)
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}\n{}\n{}", self.name, self.index, self.inodes)?;
        if let Some((index, time)) = self.recovery {
            writeln!(f, "recovery {index} {time}")?;
        }
        self.id.iter().try_for_each(|id| writeln!(f, "id {id}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The cluster `id` at index 1000.  It has had its identity since index 100.
    fn source(id: Option<u8>, recoveries: &[Recovery]) -> Source {
        let identity = |id| ClusterIdentity {
            id: format!("{id:032x}").parse().unwrap(),
            index: 100,
        };
        Source {
            name: "prod:/".into(),
            path: TreePath(b"/".into()),
            index: 1000,
            applied: 1000,
            identity: id.map(identity),
            recoveries: recoveries.into(),
        }
    }

    #[test]
    fn identities_and_recoveries() {
        let first = (500, 7);
        let origin = |id, recoveries| source(id, recoveries).origin("1 2".into());
        let plain = origin(Some(1), &[]);
        let recovered = origin(Some(1), &[first]);
        assert_eq!(Origin::parse(&recovered.to_string()).unwrap(), recovered);
        let accepts = |old, id, recoveries| source(id, recoveries).check_history(old, 0).is_ok();
        assert!(accepts(&plain, Some(1), &[]));
        assert!(!accepts(&plain, Some(2), &[]));
        assert!(!accepts(&plain, None, &[]));
        assert!(!accepts(&plain, Some(1), &[(1000, 7)]));
        assert!(accepts(&plain, Some(1), &[(1001, 7)]));
        assert!(accepts(&recovered, Some(1), &[(500, 7)]));
        assert!(!accepts(&recovered, Some(1), &[(500, 8)]));
        assert!(!accepts(&recovered, Some(1), &[(400, 8)]));
        assert!(!accepts(&recovered, Some(1), &[(500, 7), (900, 8)]));
    }

    #[test]
    fn mirrors_without_an_identity() {
        let accepts = |index: u64, id, recoveries: &[Recovery]| {
            let old = Origin::parse(&format!("prod:/\n{index}\n1 2\n")).unwrap();
            source(id, recoveries).check_history(&old, 50).is_ok()
        };
        assert!(accepts(100, Some(1), &[]));
        assert!(!accepts(101, Some(1), &[]));
        assert!(accepts(1000, None, &[]));
        assert!(!accepts(1001, None, &[]));
        assert!(accepts(90, Some(1), &[(80, 49)]));
        assert!(!accepts(90, Some(1), &[(80, 50)]));
        assert!(accepts(70, Some(1), &[(80, 50)]));
    }
}
