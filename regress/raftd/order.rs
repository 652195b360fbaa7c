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

//! Violates the order of log, apply, checkpoint and purge.  Each step must fail and write nothing.

use super::*;
use raftd::fs::superblock;
use raftd::meta::MetaError;
use raftd::meta::schema::SUPERBLOCK;
use std::io;

const CHECKPOINTED: u64 = SESSION;
const APPLIED: u64 = CHECKPOINTED + 1;
const LAST: u64 = APPLIED + 2;

fn creation(index: u64) -> Entry {
    normal(index, create(&format!("f{index}")), b"")
}

/// A node whose indexes are the constants above.
fn prepared(dir: &Dir) -> Node {
    let mut node = Node::open(&dir.0);
    node.run(head());
    node.checkpoint();
    node.run(vec![creation(APPLIED)]);
    node.append(vec![creation(LAST - 1), creation(LAST)]);
    node
}

/// Asserts that `step` fails with `message`, and changes nothing in memory or on disk.
fn assert_refused(message: &str, step: impl FnOnce(&mut Node) -> io::Result<()>) {
    let dir = Dir::new("order");
    let mut node = prepared(&dir);
    let before = node.dump();
    let error = step(&mut node).unwrap_err().to_string();
    assert!(error.contains(message), "{error}");
    let assert_unchanged = |node: &mut Node| {
        assert_eq!((node.log.first_index(), node.end()), (0, LAST + 1));
        assert_eq!(node.store.checkpointed().index(), Some(CHECKPOINTED));
        assert_eq!(node.applied(), Some(APPLIED));
        assert!(node.dump() == before);
    };
    assert_unchanged(&mut node);
    drop(node);
    let mut node = Node::unapplied(&dir.0);
    node.apply_until(APPLIED, APPLIED + 1);
    assert_unchanged(&mut node);
}

fn apply_one(node: &mut Node, entry: Entry) -> io::Result<()> {
    let entries = stream::iter(vec![Ok((entry, None))]);
    node.rt.block_on(node.sm.apply(entries))
}

#[test]
fn no_purge_beyond_the_checkpoint() {
    assert_refused("beyond the checkpoint", |node| {
        node.rt.block_on(node.log.purge(log_id(APPLIED)))
    });
    assert_refused("beyond the checkpoint", |node| node.log.release(LAST));
}

#[test]
fn no_truncation_of_an_applied_entry() {
    assert_refused("already applied", |node| {
        let truncated = node.log.truncate_after(Some(log_id(APPLIED - 1)));
        node.rt.block_on(truncated)
    });
}

#[test]
fn no_part_of_an_append_with_a_hole() {
    assert_refused("hole before entry", |node| {
        let entries = vec![creation(LAST + 1), creation(LAST + 3)];
        let appended = node.rt.block_on(node.log.blocking_append(entries));
        appended.map_err(|e| io::Error::other(e.to_string()))
    });
}

#[test]
fn only_the_next_entry_of_the_log_is_applied() {
    for index in [APPLIED, LAST] {
        assert_refused("apply: entry", |node| apply_one(node, creation(index)));
    }
    assert_refused("not durable in the log", |node| {
        let mut entry = creation(APPLIED + 1);
        entry.log_id = LogId::new(Vote::new(2, ME).leader_id, APPLIED + 1);
        apply_one(node, entry)
    });
}

#[test]
fn a_checkpoint_lies_between_the_last_one_and_apply() {
    let dir = Dir::new("order");
    let node = prepared(&dir);
    assert!(node.log.check_checkpoint(None).is_err());
    for index in 0..=LAST {
        let is_allowed = node.log.check_checkpoint(Some(index)).is_ok();
        assert_eq!(is_allowed, (CHECKPOINTED..=APPLIED).contains(&index));
    }
}

#[test]
fn the_limits_are_exact_after_a_restart() {
    let dir = Dir::new("order");
    drop(prepared(&dir));
    let mut node = Node::unapplied(&dir.0);
    let log = &mut node.log;
    node.rt.block_on(async {
        let id = log_id(CHECKPOINTED);
        let before = log_id(CHECKPOINTED - 1);
        let after = log_id(CHECKPOINTED + 1);
        assert!(log.truncate_after(Some(before)).await.is_err());
        assert!(log.purge(after).await.is_err());
        log.truncate_after(Some(id)).await.unwrap();
        log.purge(id).await.unwrap();
    });
}

#[test]
fn a_stale_inode_counter_replaces_no_file() {
    let dir = Dir::new("order");
    let node = prepared(&dir);
    let before = node.dump();
    let mut tx = node.store.meta().write();
    let current = superblock::load(&tx).unwrap();
    let mut stale = current;
    stale.next_ino.0 -= 1;
    tx.save(&[SUPERBLOCK], &stale, "superblock").unwrap();
    let EntryPayload::Normal(cmd) = creation(APPLIED + 1).payload else {
        unreachable!();
    };
    let result = raftd::fs::apply::apply(&mut tx, APPLIED + 1, &cmd);
    assert!(matches!(result, Err(MetaError::Damaged { .. })));
    tx.save(&[SUPERBLOCK], &current, "superblock").unwrap();
    drop(tx);
    assert!(node.dump() == before);
}
