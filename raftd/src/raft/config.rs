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

//! openraft's settings and timeouts, and the `Raft` alias.

use crate::store::state_machine::StateMachine;
use crate::store::types::TypeConfig;
use openraft::{Config, SnapshotPolicy};
use std::sync::Arc;
use std::time::Duration;

pub type Raft = openraft::Raft<TypeConfig, StateMachine>;
pub type SnapshotData =
    <StateMachine as openraft::storage::RaftStateMachine<TypeConfig>>::SnapshotData;

pub const HEARTBEAT: Duration = Duration::from_millis(100);
const ELECTION_MIN: Duration = Duration::from_millis(300);
const ELECTION_MAX: Duration = Duration::from_millis(500);
/// A voter that has acknowledged a leader votes for no other so long.  It
/// forgets that when it restarts, so a new raftd answers no peer before.
pub const LEASE: Duration = ELECTION_MAX;

/// openraft's settings where ours differ.
pub fn config(cluster: &str) -> Config {
    Config {
        cluster_name: cluster.into(),
        heartbeat_interval: HEARTBEAT.as_millis() as u64,
        election_timeout_min: ELECTION_MIN.as_millis() as u64,
        election_timeout_max: ELECTION_MAX.as_millis() as u64,
        enable_pre_vote: Some(true),
        // A leader that was restarted must not go on in its old term: others may
        // have entries of it which had not reached its own disk, and what it
        // logs now would have the same ids.
        enable_leader_restore: Some(false),
        // A follower's disk shall not wait for the leader's.
        broadcast_submitted_on_append: Some(true),
        // A follower may come back with less than it had: an old copy of its data
        // directory, or a log that is given up.  Who has noticed counts neither its
        // vote nor what it said (peer/mod.rs), and the leader looks anew for where
        // their logs part.
        allow_log_reversion: Some(true),
        // A batch is bounded by its bytes, in log_store.rs.
        max_payload_entries: 1024,
        // However far a peer is behind, the log is how it catches up.
        replication_lag_threshold: u64::MAX,
        // Checkpoints and purges are ours: see log_space.rs.
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: u64::MAX,
        // A slow apply must never block the core, which sends heartbeats.
        state_machine_channel_size: Some(65536),
        ..Config::default()
    }
}

pub fn checked(config: Config) -> Result<Arc<Config>, openraft::ConfigError> {
    config.validate().map(Arc::new)
}
