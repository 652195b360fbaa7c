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

//! Masked writes on backing files: their checksums, their size in the log and their history.  The
//! random logs of state_machine.rs and batch.rs cover crashes, replays and groups.

use super::*;
use common::checksum::{BAD, UNVERIFIED, block_checksum};
use common::mask::MASKED_MAX;
use raftd::peer::wire::Proposal;
use raftd::store::history::{self, WriteHistory};
use raftd::store::types::ENTRY_MAX;
use std::sync::atomic::AtomicU64;

const B: usize = BLOCK as usize;

/// A checkpointed store with one file of `len` bytes of 1.
fn one_file(dir: &Path, len: usize) -> (Node, InodeNo) {
    let mut node = Node::open(dir);
    node.run(head());
    let ino = node.create("f");
    node.op(write(ino, WriteAt::End), &vec![1; len]).unwrap();
    node.checkpoint();
    (node, ino)
}

#[test]
fn a_corrupt_block_is_healed_only_if_it_is_selected_whole() {
    // Block 1 is selected in part, 2 not at all, and 3 whole.
    let runs = [(0, BLOCK + 10), (3 * BLOCK, 4 * BLOCK + 10)];
    for (is_replay, marker) in [(false, BAD), (true, UNVERIFIED)] {
        let dir = Dir::new("masked");
        let (mut node, ino) = one_file(&dir.0, 5 * B);
        let path = &backing_files(&dir.0)[&ino.0];
        let file = fs::File::options().write(true).open(path).unwrap();
        for block in 1..=3 {
            file.write_all_at(&[9], block * BLOCK + 100).unwrap();
        }
        let index = node.end();
        node.append(vec![normal(
            index,
            masked(ino, 0, 5 * BLOCK, &runs),
            &[2; 5 * B],
        )]);
        if is_replay {
            drop(node);
            node = Node::open(&dir.0);
        } else {
            node.apply(index);
        }
        let whole = block_checksum(&[2; B]);
        let last = block_checksum(&[&[2; 10][..], &[1; B - 10]].concat());
        let checksums = node.store.checksums(ino, 0, 5).unwrap();
        assert_eq!(checksums, [whole, marker, marker, whole, last]);
        let read = |block| node.store.read_verified(ino, block * BLOCK, B).unwrap();
        assert!([1, 2, 3].map(read) == [None, None, Some(vec![2; B])]);
        // After a replay, only a peer can tell whether the extent is corrupt.
        assert_eq!(node.store.damage.count(), usize::from(!is_replay));
    }
}

#[test]
fn the_largest_mask_fits_a_log_entry() {
    let dir = Dir::new("masked");
    let (mut node, ino) = one_file(&dir.0, MASKED_MAX);
    // A word with its highest bit has the longest encoding.
    let mask = ByteMask::from_words(MASKED_MAX, vec![1 << 63; MASKED_MAX / 64]);
    let op = write(ino, WriteAt::Masked(0, mask));
    let bytes = vec![2; MASKED_MAX];
    let proposal = Proposal {
        origin: None,
        op: op.clone(),
        payload: Payload::new(bytes.clone().into()),
    };
    let head = postcard::serialized_size(&proposal).unwrap();
    assert!(head + MASKED_MAX < ENTRY_MAX / 2, "{head}");
    // The proposer limits a group by `body_len`.
    assert!(head < op.body_len() + 64, "{head}");

    let group = raftd::fs::batch::group([(&op, MASKED_MAX as u32); 2]).unwrap();
    let index = node.end();
    node.append(vec![normal(
        index,
        group,
        &[bytes, vec![3; MASKED_MAX]].concat(),
    )]);
    drop(node);
    let word = [&[1; 63][..], &[3]].concat();
    assert!(Node::open(&dir.0).read(ino) == word.repeat(MASKED_MAX / 64));
}

/// Otherwise a mapping could lose its own change of bytes that nobody else has written.
#[test]
fn the_history_has_no_bytes_beyond_the_end() {
    let dir = Dir::new("masked");
    let (mut node, ino) = one_file(&dir.0, B + 10);
    let words = Vec::from_iter((0..history::WORDS).map(|_| AtomicU64::new(0)));
    let store = node.store.clone();
    let history = store
        .history
        .get_or_init(|| WriteHistory::open(words.leak()));
    let op = masked(ino, BLOCK, BLOCK, &[(5, 100)]);
    let Ok(Reply::Written { attr, .. }) = node.op(op, &[2; B]) else {
        panic!("write");
    };
    let versions = attr.data_version - 1..attr.data_version;
    let [written] = &history.find(ino, versions, 0..2 * BLOCK).unwrap()[..] else {
        panic!("not one change");
    };
    assert_eq!(written.range, BLOCK..BLOCK + 10);
    assert_eq!(written.mask.as_ref().unwrap().span(), Some(5..10));
}
