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

//! The problems of a node that is not a member, or whose copy is not current.

use super::Node;
use super::alarm::{NOT_MEMBER, RESYNC, alarm, see_procedure};
use super::status::NO_CLUSTER;
use crate::cluster::{membership, recover};
use crate::peer::diagnose::EMPTY;
use crate::peer::expected::Call;
use crate::peer::handshake::NO_NODE_ID;
use common::ctl::health::CtlProblem;
use common::ctl::health::Severity::{Critical, Warning};
use common::ctl::member::RESYNC_DISK_FULL;

const HAS_LEFT: &str = "has left the cluster: stop dfsd and move the data directory away";

impl Node {
    /// The alarm if this node's state is not in use: it is in no cluster, has left, was removed, or
    /// is in a resync.  No other alarm matters then.
    pub(super) fn out_of_service_alarm(&self) -> Option<CtlProblem> {
        let store = &self.consensus.store;
        let (text, remedy) = if self.consensus.id() == NO_NODE_ID {
            (NO_CLUSTER, "use dfsctl init or dfsctl join")
        } else if membership::has_left(&self.consensus) {
            (HAS_LEFT, "stop dfsd and move the data directory away")
        } else if store.is_expelled() {
            (recover::EXPELLED, EMPTY)
        } else if store.is_resyncing() {
            return Some(self.resync_alarm());
        } else {
            return None;
        };
        Some(alarm(Critical, NOT_MEMBER, text, remedy))
    }

    /// The progress of a resync, or the space that it lacks.
    fn resync_alarm(&self) -> CtlProblem {
        let store = &self.consensus.store;
        let progress = &self.resync_progress;
        if let Some(problem) = progress
            .missing()
            .and_then(|bytes| self.no_room("up to", bytes))
        {
            return problem;
        }
        let had_copy = store.checkpointed().index().is_some() && !store.is_witness();
        let text = if had_copy && !store.old_copy().exists() {
            format!("{progress}; in place, so this node has no whole copy")
        } else {
            progress.to_string()
        };
        let remedy = if progress.is_disk_full() {
            &see_procedure("Disk full")
        } else {
            "wait; see dfsctl show sync"
        };
        alarm(Warning, RESYNC, &text, remedy)
    }

    /// What a resync has left to do after its transfer, while a recovery would use the old copy.
    fn unfinished_resync_alarm(&self) -> Option<CtlProblem> {
        let store = &self.consensus.store;
        let step = if store.awaits_blocks() {
            "fetching the last blocks"
        } else if store.old_copy().exists() && !store.is_resyncing() && !store.has_replayed() {
            "replaying the log"
        } else {
            return None;
        };
        let text = format!("resync: {step}; only its old copy is whole");
        let remedy = see_procedure("The old copy in a resync");
        Some(alarm(Warning, RESYNC, &text, &remedy))
    }

    /// The alarm of a learner that lacks `about` so many `bytes` to keep its old copy in a resync.
    fn no_room(&self, about: &str, bytes: u64) -> Option<CtlProblem> {
        let old_copy = self.consensus.store.old_copy();
        let mib = bytes.div_ceil(1 << 20);
        let path = old_copy.journal_path();
        let text = format!("{RESYNC_DISK_FULL}: needs {about} {mib} MB more to keep its old copy");
        let remedy = format!(
            "free {mib} MB outside the data directory; \
             or, to go on without a whole copy until the resync ends, run rm {path}"
        );
        let is_waiting = old_copy.exists() && !old_copy.is_expendable();
        is_waiting.then(|| alarm(Warning, RESYNC, &text, &remedy))
    }

    /// Adds to `problems` what only the peers and other callers reveal about this node.  These are
    /// not among the alarms, so they run no hook.
    pub(super) fn add_member_problems(&self, problems: &mut Vec<CtlProblem>) {
        let peers = &self.consensus.peers;
        if self.is_in_service() && peers.is_behind_compaction() {
            let text = "needs resync: its file data is outdated";
            let remedy = "start a node that has current file data";
            problems.push(CtlProblem::new(Warning, RESYNC, text, remedy));
        }
        // The replay that follows the transfer can lack room too.
        let missing = self.consensus.store.old_copy().missing();
        if let Some(bytes) = missing.filter(|_| self.is_in_service()) {
            problems.extend(self.no_room("at least", bytes));
        }
        problems.extend(self.unfinished_resync_alarm());
        let Some(Call {
            cluster, to, addr, ..
        }) = peers.foreign_call()
        else {
            return;
        };
        let called = format!("{addr} calls this machine as node {to} of cluster {cluster}");
        let join =
            format!("run dfsctl token {to} on a member, and dfsctl join with that token here");
        if self.consensus.id() == NO_NODE_ID {
            let text = format!("in no cluster, but {called}");
            let remedy = format!(
                "do not use dfsctl init; check that the data disk is mounted; \
                 if the data of node {to} is lost, {join}"
            );
            problems.retain(|problem| problem.kind != NOT_MEMBER);
            problems.push(alarm(Critical, NOT_MEMBER, &text, &remedy));
        } else if self.is_in_service() {
            let text = format!("second cluster: {called}, whose files it does not have");
            let remove =
                format!("if it does not belong there, run dfsctl remove {to} on the caller");
            // A node with peers may be needed for their quorum.
            let (severity, remedy) = if peers.members().is_empty() {
                let rejoin = format!(
                    "if it belongs there, stop its services, save their new files, \
                     follow \"Emptying a node\" in dfs-repair(7), then {join}; {remove}"
                );
                (Critical, rejoin)
            } else {
                (
                    Warning,
                    format!("run dfsctl health on the caller; {remove}"),
                )
            };
            problems.push(CtlProblem::new(severity, "expected", text, remedy));
        }
    }
}
