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

//! The problems of the mounts, for dfsctl health: fences, and a fused that is silent or stuck.

use crate::mount::MountStats;
use common::ctl::health::CtlProblem;
use common::ctl::health::Severity::{Critical, Warning};
use common::getopt::shell_word;
use common::msg::{FencedHolder, Hang};

/// The problems of the mount at `point`: one if it is silent or stuck, and otherwise one for each
/// holder that is fenced because it has lost a lock.
pub(super) fn of(point: &str, stats: &MountStats) -> Vec<CtlProblem> {
    let (text, remedy) = match stats.hang {
        _ if !stats.responds => (
            "fused does not answer",
            "if it persists, kill that fused with SIGKILL, and dfsd starts another",
        ),
        Some(Hang::LookupProcess) => (
            "lookup process is stuck",
            "kill that lookup process with SIGKILL; \
             if it does not end, start all other nodes, then run reboot -q",
        ),
        Some(Hang::LockedVnode) => (
            "the kernel has locked a directory for good",
            "start all other nodes, stop the programs that write to local disks, \
             then run sync and reboot -q",
        ),
        None => {
            return stats
                .fenced
                .iter()
                .map(|it| fenced_process_problem(point, it))
                .collect();
        }
    };
    let text = format!("mount {point}: {text}");
    vec![CtlProblem::new(Critical, "mount", text, remedy)]
}

/// The problem of a node that has lost a lock to a rival, and refuses changes until the earlier
/// ones of its mounts have ended.
pub(super) fn fenced_node_problem() -> CtlProblem {
    let text =
        "fenced: a lock was lost, so all changes are refused until the earlier ones have ended";
    let remedy = "wait; if it persists, correct the other problems of that node";
    CtlProblem::new(Warning, "fenced", text, remedy)
}

/// The problem of a process that is fenced because it has lost its lock; `pid` is 0 if it is
/// unknown or has exited.  The file is named by its inode, because a peer may show this to any
/// user.
fn fenced_process_problem(point: &str, holder: &FencedHolder) -> CtlProblem {
    let FencedHolder { pid, ino, user } = *holder;
    if pid == 0 {
        let loss = format!("a descriptor has lost its lock on inode {ino}");
        let wider = |users| {
            format!("newer processes of {users} are fenced: {loss}, and its holders are unknown")
        };
        let text = match user {
            None => format!("fenced: {loss}"),
            Some(0) => wider("all users".into()),
            Some(uid) => wider(format!("user {uid}")),
        };
        let text = format!("mount {point}: {text}");
        let find = format!("find {} -inum {ino} -exec fuser {{}} +", shell_word(point));
        let remedy = format!("on that node, end the processes that this lists: {find}");
        return CtlProblem::new(Warning, "fenced", text, remedy);
    }
    let text =
        format!("mount {point}: process {pid} is fenced: it has lost its lock on inode {ino}");
    let remedy = format!("on that node, end or restart that process: kill {pid}");
    CtlProblem::new(Warning, "fenced", text, remedy)
}
