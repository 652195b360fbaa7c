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

//! The problems of single directories, for dfsctl health: full quotas, and the remains of
//! interrupted imports and restores.
//!
//! Only the node that is asked looks for them.  Users other than root see only the paths of quotas,
//! as in dfsctl quota.

use super::report::REPORT_TIMEOUT;
use super::snapshot::SNAPSHOT;
use super::{Node, free_space};
use crate::env::clock::Instant;
use crate::env::task::spawn_blocking;
use crate::fs::{path, quota, snapshot, staging};
use crate::meta::{Meta, MetaResult};
use common::conf::Mount;
use common::ctl::audit::shorten;
use common::ctl::health::{CtlProblem, Severity::Warning};
use common::getopt::shell_word;
use common::text::escape;
use std::path::Path;
use std::sync::Arc;

const QUOTA: &str = "quota";
const IMPORT: &str = "import";
/// The most quotas, and the most imports, that are named.  Each path costs a scan of its ancestors.
const NAMED_MAX: usize = 8;
/// The most bytes of a path in a text or a command.
const PATH_MAX: usize = 700;
const ASK_ROOT: &str = "run dfsctl health as root for the path and the remedy";

impl Node {
    /// Runs `check_directories` on another thread, with a time limit: a check that is late is
    /// itself the problem.  Root and the other users share no run, because only root may see all
    /// paths.
    pub(super) async fn directory_problems(self: &Arc<Self>, is_root: bool) -> Vec<CtlProblem> {
        if !self.is_in_service() {
            return Vec::new();
        }
        let job = if is_root {
            &self.checks.directories_for_root
        } else {
            &self.checks.directories_for_others
        };
        let node = self.clone();
        let run = job.join(|done| {
            spawn_blocking(move || drop(done.send(Some(node.check_directories(is_root)))));
        });
        let found = run.wait(Instant::now() + REPORT_TIMEOUT).await;
        found.unwrap_or_else(|age| {
            let text = format!("quotas and imports: not checked within {age} s");
            let remedy = "see dfsctl quota, and check the disk";
            vec![CtlProblem::new(Warning, QUOTA, text, remedy)]
        })
    }

    fn check_directories(&self, is_root: bool) -> Vec<CtlProblem> {
        let meta = self.consensus.store.meta();
        let mounts = self.conf().mounts;
        let found = [
            full_quotas(meta, &mounts),
            abandoned_imports(meta, &mounts, is_root),
            unfinished_restores(meta, &mounts, is_root),
        ];
        // Metadata that cannot be read raises an alarm.
        found
            .into_iter()
            .flat_map(Result::unwrap_or_default)
            .collect()
    }
}

/// A problem for each limit of a directory quota that is nearly reached, the fullest first.  Those
/// beyond `NAMED_MAX` are only counted.
fn full_quotas(meta: &Meta, mounts: &[Mount]) -> MetaResult<Vec<CtlProblem>> {
    let mut full = Vec::new();
    let mut problems = Vec::new();
    let quotas = quota::list(&meta.read())?;
    for quota in quotas {
        let shortages = free_space::quota_shortages(&quota).into_iter();
        full.extend(shortages.map(|shortage| (shortage, quota.root)));
    }
    full.sort();
    for ((_, left, option), dir) in full.iter().take(NAMED_MAX) {
        // A removed directory that is still open has no path.
        if let Some(path) = path::of_directory(meta, *dir) {
            let text = format!("quota on {}: {left}", display_path(&path));
            let operand = dfsctl_operand(mounts, &path);
            let remedy = format!("delete files there, or run dfsctl quota {option} {operand}");
            problems.push(CtlProblem::new(Warning, QUOTA, text, remedy));
        }
    }
    if full.len() > NAMED_MAX {
        let text = format!(
            "quota: further limits nearly reached: {}",
            full.len() - NAMED_MAX
        );
        problems.push(CtlProblem::new(Warning, QUOTA, text, "see dfsctl quota"));
    }
    Ok(problems)
}

/// A problem for each staging directory that an interrupted import has left.  Only root sees its
/// path.
fn abandoned_imports(meta: &Meta, mounts: &[Mount], is_root: bool) -> MetaResult<Vec<CtlProblem>> {
    let dirs = staging::abandoned(&meta.read())?;
    let problems = dirs.into_iter().take(NAMED_MAX).filter_map(|dir| {
        if !is_root {
            let text = "import: interrupted, and has left a directory";
            return Some(CtlProblem::new(Warning, IMPORT, text, ASK_ROOT));
        }
        let path = path::of_directory(meta, dir)?;
        let text = format!("import: interrupted, and has left {}", display_path(&path));
        let remedy = match through_mount(mounts, &path) {
            Some(word) => format!("repeat the import, or run rm -r {word}"),
            None => "repeat the import, or remove that directory through a mount".into(),
        };
        Some(CtlProblem::new(Warning, IMPORT, text, remedy))
    });
    Ok(problems.collect())
}

/// A problem for each restore or import -i that has begun and is neither complete nor running.
fn unfinished_restores(
    meta: &Meta,
    mounts: &[Mount],
    is_root: bool,
) -> MetaResult<Vec<CtlProblem>> {
    let v = meta.read();
    let mut problems = Vec::new();
    for snapshot in snapshot::list(&v)? {
        let holds = snapshot::holds(&v, snapshot.id)?.unwrap_or_default();
        let Some(to) = holds.restores.first() else {
            continue;
        };
        if snapshot::is_pinned(&v, &snapshot)? {
            continue;
        }
        let name = snapshot.name;
        let release = format!("or use dfsctl snapshot release {name}");
        let (command, remedy) = if name.starts_with("before-import-") {
            let undo = format!(
                "dfsctl snapshot restore {name} {}",
                dfsctl_operand(mounts, &to.0)
            );
            (
                "import or restore",
                format!("repeat a restore, {release}; to undo an import, run {undo}"),
            )
        } else {
            ("restore", format!("repeat or undo it, {release}"))
        };
        let (to, remedy) = if is_root {
            (display_path(&to.0), remedy.as_str())
        } else {
            ("a path".to_string(), ASK_ROOT)
        };
        let text = format!("snapshot {name}: the {command} of {to} is unfinished");
        problems.push(CtlProblem::new(Warning, SNAPSHOT, text, remedy));
    }
    Ok(problems)
}

/// `path` as text for a problem, shortened if it is long.
pub(super) fn display_path(path: &[u8]) -> String {
    shorten(&String::from_utf8_lossy(path), PATH_MAX)
}

/// `path`, quoted as one word for sh(1), for a command in a remedy.  None if dfsctl health would
/// not print that unchanged.
fn quoted_path(path: &Path) -> Option<String> {
    let word = shell_word(path.to_str()?);
    (word.len() <= PATH_MAX && !word.contains('|') && escape(&word) == word).then_some(word)
}

/// Translates `path`, which starts at the root of the replicated file system, to a local path
/// through a writable mount, quoted for sh(1).  None if there is no such path that can be printed.
fn through_mount(mounts: &[Mount], path: &[u8]) -> Option<String> {
    let path = Path::new(std::str::from_utf8(path).ok()?);
    let mut writable = mounts
        .iter()
        .filter(|m| !m.read_only && m.snapshots.is_none());
    writable
        .find_map(|mount| quoted_path(&mount.point.join(path.strip_prefix(&mount.subtree).ok()?)))
}

/// The argument, quoted for sh(1), that names `path` of the replicated file system to dfsctl.
/// dfsctl strips a leading mount point, so a path that begins like one is given through a mount.
fn dfsctl_operand(mounts: &[Mount], path: &[u8]) -> String {
    let plain = std::str::from_utf8(path).ok().map(Path::new);
    let plain = plain.filter(|path| !mounts.iter().any(|mount| path.starts_with(&mount.point)));
    let found = plain
        .and_then(quoted_path)
        .or_else(|| through_mount(mounts, path));
    found.unwrap_or_else(|| "with that path".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_has_the_exact_path_or_none() {
        assert_eq!(dfsctl_operand(&[], b"/a $(b)"), "'/a $(b)'");
        for path in [&b"/a\nb"[..], b"/a|b", b"/\xff", &[b'a'; PATH_MAX + 1]] {
            assert_eq!(dfsctl_operand(&[], path), "with that path");
        }
    }
}
