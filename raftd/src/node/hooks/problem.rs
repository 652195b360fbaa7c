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

//! The problems of hooks, for dfsctl health.

use super::Hook;
use crate::fs::lock::{self, HOOK_OWNER, Lock};
use crate::fs::session;
use crate::node::Node;
use common::ctl::health::CtlProblem;
use common::ctl::health::Severity::{Notice, Warning};
use common::ctl::hook::{CtlHook, HookState};
use common::fs::FsError;
use common::lock::LockRange;
use std::path::{Path, PathBuf};

const KIND: &str = "hook";

#[derive(Clone, Copy)]
pub enum LinkFault {
    Leaves,
    Loops,
    /// The walk has ended at this link, so later links are not followed either.
    OverLimit,
}

/// A symbolic link whose target is not watched.
pub struct BadLink {
    pub watched: PathBuf,
    pub name: Vec<u8>,
    /// The watched path leads through the link.  Otherwise the link was found below that path.
    pub is_on_path: bool,
    pub fault: LinkFault,
}

impl Node {
    /// The problems of all hooks: failures, blocked locks, and symbolic links that cannot be
    /// watched.  May block on the metadata.
    pub(in crate::node) fn hook_problems(&self) -> Vec<CtlProblem> {
        let hooks: Vec<_> = self.hooks.table.read().values().cloned().collect();
        let mut problems = Vec::new();
        for hook in hooks {
            problems.extend(state_problem(&hook.show(), hook.rule.lock.as_deref()));
            problems.extend(lock_problem(self, &hook));
            let links = hook.bad_links.lock();
            problems.extend(links.iter().map(|link| link_problem(&hook.rule.name, link)));
        }
        problems
    }
}

/// The problem, with its remedy, if `hook` is failing.  `lock` is the path of its lock file.
fn state_problem(hook: &CtlHook, lock: Option<&Path>) -> Option<CtlProblem> {
    let problem = |cause: &str, remedy: &str| {
        let text = format!("hook {}: {cause}", hook.name);
        Some(CtlProblem::new(Warning, KIND, text, remedy))
    };
    match (hook.state, hook.result) {
        _ if !hook.is_failing() => None,
        // Any user who can open the file can block the hook.
        (HookState::NoLockFile, _) => problem(
            &format!("its lock file is missing: {}", lock?.display()),
            "create it in the replicated file system as root, with mode 0600",
        ),
        (HookState::Looping, _) => problem(
            "each run changes a watched path",
            "make the command write elsewhere",
        ),
        (HookState::Stuck, _) => problem(
            "stuck: its command has not ended",
            "kill the command, or continue the hook process; until then the hook keeps any lock",
        ),
        (HookState::Down, _) | (_, None) => problem("its process has exited", "see syslog"),
        (_, Some(result)) => problem(
            &format!("command failed: {result}"),
            "see its output in syslog, and correct it",
        ),
    }
}

/// The problem for a symbolic link whose target the hook named `hook` cannot watch.
fn link_problem(hook: &str, link: &BadLink) -> CtlProblem {
    let (cause, remedy) = match link.fault {
        LinkFault::Leaves => (
            "leaves the file system",
            "to watch its target, keep that inside, or name it through a mount point of that node",
        ),
        LinkFault::Loops => ("loops, or its chain is too long", "correct the link"),
        LinkFault::OverLimit => (
            "and any later links are not watched: the links lead to too many files",
            "remove links, or watch smaller directories",
        ),
    };
    let (severity, scope) = match link.fault {
        _ if link.is_on_path => (Warning, "cannot watch"),
        LinkFault::OverLimit => (Warning, "below"),
        // A watched directory can have such links for good reasons, and the rest of it is watched.
        LinkFault::Leaves | LinkFault::Loops => (Notice, "below"),
    };
    let path = link.watched.display();
    let name = String::from_utf8_lossy(&link.name);
    let text = format!("hook {hook}: {scope} {path}: symbolic link {name} {cause}");
    CtlProblem::new(severity, KIND, text, remedy)
}

/// Whether `held` keeps hooks waiting, and is certainly not the lock of one.
fn is_foreign(held: &Lock) -> bool {
    let may_be_hook = held.is_for_command() && held.owner.id == HOOK_OWNER;
    held.range.overlaps(&LockRange::WHOLE_AND_FLOCK) && !may_be_hook
}

/// The problem if `hook` waits for its lock file, and that belongs to a service, or a process that
/// is not a hook holds it.
fn lock_problem(node: &Node, hook: &Hook) -> Option<CtlProblem> {
    let path = hook.rule.lock.as_deref()?;
    // Without a quorum, the local copy of the locks may be outdated.
    if hook.show().state != HookState::Standby || !*node.mounts.quorum.borrow() {
        return None;
    }
    let name = &hook.rule.name;
    let ino = node.resolve(path).ok()?;
    if node.check_not_in_volume(path) == Err(FsError::NoPermission) {
        let path = path.display();
        let text = format!("hook {name}: its lock {path} belongs to the directory of a service");
        let remedy = "give the hook a lock file outside that directory";
        return Some(CtlProblem::new(Warning, KIND, text, remedy));
    }
    let view = node.consensus.store.meta().read();
    let held = lock::get(&view, ino)
        .ok()?
        .held
        .into_iter()
        .find(is_foreign)?;
    let holder = session::session(&view, held.owner.session).ok()??.node;
    let path = path.display();
    let process = match held.pid {
        0 => "a process".into(),
        pid => format!("process {pid}"),
    };
    let text = format!(
        "hook {name}: its lock {path} is held by {process} on node {holder}, which is not a hook"
    );
    let remedy =
        "end that process and any that share its lock; give the file to root, with mode 0600";
    Some(CtlProblem::new(Warning, KIND, text, remedy))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fs::lock::{LOCAL_IDS, LockOwner};
    use common::fs::SessionId;
    use common::lock::LockKind;

    #[test]
    fn only_a_lock_that_no_hook_can_own_is_foreign() {
        let command = LOCAL_IDS | 5;
        let both = LockRange::WHOLE_AND_FLOCK;
        for (mount, id, range, expected) in [
            (command, HOOK_OWNER, both, false),
            (command, 77, both, true),
            (5, HOOK_OWNER, both, true),
            (5, 0, LockRange::FLOCK, true),
            (5, 77, LockRange::new(3, 3), true),
            (5, 77, LockRange::EXEC, false),
        ] {
            let session = SessionId(1);
            let held = Lock {
                owner: LockOwner { session, mount, id },
                pid: 1,
                range,
                kind: LockKind::Exclusive,
                index: 1,
                uid: 0,
            };
            assert_eq!(is_foreign(&held), expected, "{held:?}");
        }
    }
}
