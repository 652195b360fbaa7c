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

//! openraft's settings, and the `Raft` alias.  The timeouts are in `common::timing`.

use crate::store::state_machine::StateMachine;
use crate::store::types::TypeConfig;
use common::timing::{ELECTION_MAX, ELECTION_MIN, HEARTBEAT};
use openraft::{Config, SnapshotPolicy};
use std::sync::Arc;

pub type Raft = openraft::Raft<TypeConfig, StateMachine>;
pub type SnapshotData =
    <StateMachine as openraft::storage::RaftStateMachine<TypeConfig>>::SnapshotData;

/// openraft's configuration; only settings that differ from its defaults are listed.
pub fn config(cluster: &str) -> Config {
    Config {
        cluster_name: cluster.into(),
        heartbeat_interval: HEARTBEAT.as_millis() as u64,
        election_timeout_min: ELECTION_MIN.as_millis() as u64,
        election_timeout_max: ELECTION_MAX.as_millis() as u64,
        enable_pre_vote: Some(true),
        // cluster/health.rs enables elections once it knows that the log was not rolled back.
        enable_elect: false,
        // A restarted leader would stand at once, despite that and without a pre-vote, while its
        // read leases may still be valid.  It would also resume its term without a record of its
        // offers (early_commit.rs).
        enable_leader_restore: Some(false),
        // Followers write an entry in parallel with the leader.
        broadcast_submitted_on_append: Some(true),
        // A follower may return with a shorter log, after a rollback or the loss of its log.  The
        // leader then probes again for the last matching entry.  peer/rollback.rs keeps such a
        // follower from causing harm.
        allow_log_reversion: Some(true),
        // store/log_store/reader.rs also limits a batch by its size in bytes.
        max_payload_entries: 1024,
        // raftd decides on checkpoints and purges itself (space/compaction.rs).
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
