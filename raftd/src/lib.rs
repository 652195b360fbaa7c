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

//! raftd keeps one node's copy of a replicated POSIX file system.  It runs Raft (through
//! openraft), owns the data directory, and serves the node's fused processes, its peers and
//! dfsctl(8).  This library exists so that tests can reach the parts; main.rs is the program.
//! man/ARCHITECTURE.md shows how the programs fit together, and lists the leases.
//!
//! # Modules
//!
//! A module imports only from the rows below its own; regress/walls checks that.
//!
//! | Module | Job |
//! | --- | --- |
//! | `node` | owns all services; start and shutdown; control socket; health, metrics, hooks |
//! | `offline` | instead of `node`: serves dfsctl from the data directory of a stopped node |
//! | `repair` | resync, block repair, scrub, verify |
//! | `cluster`, `space`, `mount` | membership; compaction and disk capacity; requests of fused |
//! | `session` | this node's lease, file locks and write delegation |
//! | `raft` | `Consensus`: proposals, read barriers, leader and read leases |
//! | `peer` | authenticated connections, messages, failure detection |
//! | `store` | the data directory: log, backing files, checkpoints |
//! | `fs` | the deterministic state machine |
//! | `meta` | metadata: in-memory overlays above LMDB |
//! | `metrics` | counters and latency histograms |
//! | `env`, `util` | clock, tasks, files, sockets, randomness, exit; locks |
//!
//! # The path of a write
//!
//! 1. The kernel sends WRITE to fused, which passes it to `mount::request` and `mount::write`.
//!    write(2) usually returns once the data are queued; fsync(2) waits for step 4.
//! 2. `raft::proposer` numbers the operation and sends it to the leader, where `raft::submit`
//!    takes back conflicting leases, gives it a timestamp and appends it to the Raft log.
//! 3. On each node `store::log_store` queues the entry, and `store::wal` flushes all queued entries
//!    with one fdatasync(2).  The entry is committed when a majority has flushed it.
//! 4. `store::state_machine` applies it: `fs::apply` changes `meta` in memory.  `node::applied`
//!    then invalidates the caches of the other mounts and completes the proposal.  The write to
//!    the backing file waits in that file's `store::queue`, and is made without a sync.
//! 5. Later, `store::checkpoint` syncs the backing files and commits the metadata, and
//!    `space::compaction` frees the log.
//!
//! With `ahead yes`, a node that fills directories it has just created takes a write delegation
//! for them.  `mount::ahead` then acknowledges its changes there at once, and they are
//! committed in batches.  Another node recalls the delegation before it uses those files.
//!
//! # Data on disk
//!
//! A data directory belongs to one node of one cluster, as its file `identity` records.
//!
//! - `wal/` is the log; the data of a write directly precede its entry.  Segments of 64 MiB are
//!   filled with zeros before use and recycled afterwards, so a flush changes no file system
//!   metadata.  That flush is the only one before fsync(2) returns, except for appends of a
//!   megabyte or more.  Those reach the disk only once: they are written and synced beyond the
//!   end of their backing file, and the log has a reference (`store::indirect`).
//! - `data/` has the backing files, written in place.  Each belongs to one inode or only to
//!   snapshots, and can change its owner (`fs::file`).  Files of up to 1536 bytes are stored in
//!   their inode instead.  Each 4 KiB block has a checksum.
//! - `meta/` has inodes and directories in LMDB, as of the last checkpoint; later changes are in
//!   memory.  Each record has a checksum, and so has each key, which also protects the result
//!   that a key is absent.
//!
//! A checkpoint is taken every 30 seconds, or after 256 MiB or 500,000 entries of log or 8 MiB of
//! changed metadata.  After a crash the log is replayed from the last one.
//!
//! # Invariants
//!
//! 1. A mutation is complete when a majority has flushed it and the proposing node has applied
//!    it.  fsync(2) returns no earlier.
//! 2. purged <= checkpointed <= applied <= flushed, for the indexes of a node's own log.  A
//!    checkpoint syncs the backing files before it commits the metadata.  Entries are appended and
//!    applied consecutively, an applied one is never truncated, and a checkpoint never goes back.
//!    A step out of order ends raftd before it writes anything (`store::log_store::order`).
//! 3. Apply is deterministic: no clock, randomness, hash order or local state.  Timestamps come
//!    from the leader, and ENOSPC from capacities in the log.  If a node's disk refuses a committed
//!    entry, that node stalls; the result does not change.
//! 4. Replay is idempotent: the result is the same however much had reached the backing files.
//!    A copy for a snapshot is therefore durable before its source changes (`store::copy`).
//! 5. Each proposal is executed at most once, and in its session's order.  A retry after a change
//!    of leader is recognized by its sequence number; a timeout never means "not done".
//! 6. Log records are chained by checksums.  A torn tail is cut off; a record that was durable and
//!    no longer verifies is corruption, and the node gets its state from its peers.  A failed
//!    sync ends the process.
//! 7. File data and metadata are verified when read.  What fails is not served or sent to a peer.
//! 8. Nodes compare a digest of all metadata, which each maintains as it applies.  dfsctl verify
//!    compares what is on their disks, file data included.
//! 9. Open sees every earlier close or fsync on any node (read barrier), and every request sees
//!    the pending writes of its own node.  After a start, nothing is served before all earlier
//!    commits are applied.  `dirty` mounts give up the barrier and the wait.
//! 10. A lease holder counts from when it sent its renewal, on a clock that includes suspension,
//!     so its lease ends before the grantor reassigns anything.  A restarted node answers no peer
//!     for one leader lease.
//! 11. A node that has lost its log, or was rolled back, does not vote as if it had not.
//! 12. Inode numbers are never reused.  An unlinked inode stays until every session that may
//!     have it open has released it or is evicted (`fs::orphan`, `fs::absence`).
//! 13. No answer needs a lock that OpenBSD holds for a waiting request (src/kernel_locks.rs).
//!
//! # Glossary
//!
//! | Term | Meaning |
//! | --- | --- |
//! | committed, applied | in the logs of a majority; executed by this node's state machine |
//! | acknowledged | reported to the caller as done |
//! | mutation, proposal | an operation that changes the file system; one on its way to the log |
//! | session | the proposals, locks and open files of one node; a restarted raftd can resume it |
//! | absent, evicted | a session that keeps no newer orphans; one whose node is presumed dead |
//! | client | one fused process, which serves one mount; or a dfsctl that reads or changes files |
//! | staged file | a file without a name, which a transaction is to put in place |
//! | read barrier | a wait until all earlier commits are applied here (Raft's ReadIndex) |
//! | read lease | replaces read barriers for a time; each fused gets a revocable *share* of it |
//! | cache part | of a read lease: lets a node and its kernel cache existing names and permissions |
//! | recovered | has passed its first read barrier since the start |
//! | delegation | a node's exclusive right to change a set of inodes; *recalled* by others |
//! | speculative | executed under a delegation, and not yet committed |
//! | checkpoint | applied state made durable; openraft calls it a snapshot |
//! | compaction index | the index up to which no member needs the log |
//! | resync | replacing a node's state with that of a peer (Raft's snapshot transfer) |
//! | state digest | a checksum of all metadata; nodes whose digests differ have *diverged* |
//! | backing file, extent | a local file with the data of an inode or of snapshots; 1 MiB of it |
//! | queue, job | the applied changes that have yet to reach one backing file; one of them |
//! | orphan | an inode without links that may still be open |
//! | snapshot | a read-only state of the whole tree that users take (`fs::snapshot`) |
//! | version | what a record was before its first change after a snapshot |
//! | copy | an extent's old data, saved for snapshots in a backing file of its own |
//! | placeholder | a copy that a node could not make after a resync, and fetches from a peer |
//! | hidden inode | a copy, or a deleted file whose data a snapshot needs; it has no name |
//! | kept | the space that only snapshots need |
//! | drop, purge | to make a snapshot unreadable; to free its space afterwards, in steps |
//! | pin | a client's claim on a snapshot, which cannot be dropped meanwhile |
//! | voter, learner, witness | a member that votes; one that does not; a voter without file data |
//! | store ID | the random identity of one data directory |
//! | cluster version | the newest protocol version that all members support and the log may use |

#![deny(unsafe_code)]
#![cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types))]

pub mod cluster;
pub mod env;
pub mod fs;
pub mod meta;
pub mod metrics;
pub mod mount;
pub mod node;
pub mod offline;
pub mod peer;
pub mod raft;
pub mod repair;
pub mod session;
pub mod space;
pub mod store;
pub mod util;
