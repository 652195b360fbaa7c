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

//! The records of dfsctl health.  Nodes also send them to each other, so their fields never change.

use crate::fs::NodeId;
use serde::{Deserialize, Serialize};
use std::fmt;

/// The longest text in a `CtlProblem`, in characters.  All three fit one frame.
const TEXT_MAX: usize = 1000;

/// In ascending order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Severity {
    /// Worth knowing, but no fault.  It does not affect the exit status.
    Notice,
    Warning,
    Critical,
}

impl fmt::Display for Severity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Severity::Notice => "notice",
            Severity::Warning => "warning",
            Severity::Critical => "critical",
        })
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CtlProblem {
    /// The node that has the problem; None for the cluster as a whole.
    pub node: Option<NodeId>,
    pub severity: Severity,
    /// A word from the table in dfsctl(8).  It is no enum, so that an older node can pass on the
    /// problems of a newer one.
    pub kind: String,
    pub text: String,
    pub remedy: String,
    /// dfsctl status shows it too.
    pub is_alarm: bool,
}

impl CtlProblem {
    /// A problem that is no alarm, and belongs to no node yet.
    pub fn new(
        severity: Severity,
        kind: &str,
        text: impl fmt::Display,
        remedy: impl fmt::Display,
    ) -> CtlProblem {
        CtlProblem {
            node: None,
            severity,
            kind: kind.into(),
            text: text.to_string(),
            remedy: remedy.to_string(),
            is_alarm: false,
        }
    }

    /// Assigns the problem to `node`, and cuts its texts to `TEXT_MAX`.
    pub fn of(mut self, node: NodeId) -> CtlProblem {
        for text in [&mut self.kind, &mut self.text, &mut self.remedy] {
            if let Some((end, _)) = text.char_indices().nth(TEXT_MAX) {
                text.truncate(end);
            }
        }
        self.node = Some(node);
        self
    }
}

/// A member of the cluster, and what it has reported besides its problems.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CtlNode {
    pub id: NodeId,
    /// False if it is down, or too old to report.
    pub has_reported: bool,
    pub disk: Option<CtlDisk>,
}

/// The disk of a data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CtlDisk {
    pub bytes: u64,
    /// The free space less the reserves: what the file system can still use.
    pub bytes_free: u64,
}

/// What one node knows about itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeReport {
    /// None if it could not be measured.
    pub disk: Option<CtlDisk>,
    pub problems: Vec<CtlProblem>,
    /// A problem for each member that the node cannot reach.
    pub unreachable: Vec<CtlProblem>,
}

impl NodeReport {
    /// Whether the node reports a problem of this kind.
    pub fn has(&self, kind: &str) -> bool {
        self.problems.iter().any(|problem| problem.kind == kind)
    }
}
