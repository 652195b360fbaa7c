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

//! The commands for services, and the record of dfsctl show services.

use crate::fs::NodeId;
use crate::service::Failure;
use serde::{Deserialize, Serialize};
use std::fmt;

/// An administrator's order for one service.  It is stored in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ServiceCommand {
    Start,
    Stop,
    Move(NodeId),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CtlService {
    pub name: String,
    pub state: ServiceState,
    pub holder: Option<CtlHolder>,
    /// The nodes that could take it over now, the next holder first.
    pub standbys: Vec<NodeId>,
    /// The nodes that have its block, and are drained.
    pub drained: Vec<NodeId>,
    /// How often it has failed on all nodes together, since it was first configured.
    pub failures: u64,
    pub last_failure: Option<LastFailure>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CtlHolder {
    pub node: NodeId,
    pub fence: u64,
    /// Seconds since 1970.
    pub since: i64,
}

/// It is stored in the metadata.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastFailure {
    pub node: NodeId,
    pub what: Failure,
    /// Seconds since 1970.
    pub time: i64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ServiceState {
    /// It should run, but no node holds it.
    Waiting,
    Starting,
    Running,
    /// Its holder has been told to stop it, for a stop, a move or a drain.
    Stopping,
    Stopped,
}

impl fmt::Display for ServiceState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            ServiceState::Waiting => "waiting",
            ServiceState::Starting => "starting",
            ServiceState::Running => "running",
            ServiceState::Stopping => "stopping",
            ServiceState::Stopped => "stopped",
        })
    }
}
