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

//! Corrupt metadata records are detected, named and never returned; other records stay readable.

use super::*;
use raftd::fs::OpError;
use raftd::meta::MetaError;

/// Corrupts every copy of these bytes in the database file.
fn rot(dir: &Path, what: &[u8]) {
    let path = dir.join("meta/data.mdb");
    let mut bytes = fs::read(&path).unwrap();
    let found = bytes.windows(what.len()).enumerate();
    let found: Vec<usize> = found.filter(|(_, w)| *w == what).map(|(n, _)| n).collect();
    assert!(!found.is_empty());
    found.iter().for_each(|n| bytes[n + what.len() / 2] ^= 4);
    fs::write(&path, bytes).unwrap();
}

fn damaged<T>(result: Result<T, OpError>) -> String {
    match result {
        Err(OpError::Meta(e @ MetaError::Damaged { .. })) => e.to_string(),
        Err(e) => panic!("{e}"),
        Ok(_) => panic!("given out"),
    }
}

/// Creates files "a" to "z", each containing its name a hundred times.
fn letters(dir: &Path) -> BTreeMap<String, InodeNo> {
    let mut node = Node::open(dir);
    node.run(head());
    let files = ('a'..='z').map(|letter| {
        let name = letter.to_string().repeat(20);
        let ino = node.create(&name);
        let bytes = name.repeat(5);
        node.op(write(ino, WriteAt::End), bytes.as_bytes()).unwrap();
        (name, ino)
    });
    let files = files.collect();
    node.checkpoint();
    files
}

fn lookup(node: &Node, name: &str) -> Result<InodeNo, OpError> {
    let found = dirent::lookup(&node.store.meta().read(), ROOT, name.as_bytes());
    found.map(|attr| attr.ino)
}

#[test]
fn corrupt_contents_are_not_returned() {
    let dir = Dir::new("sm");
    let mut files = letters(&dir.0);
    rot(&dir.0, &[b'k'; 100]);
    let node = Node::open(&dir.0);
    assert_eq!(node.store.meta().alarm(), None);
    let name = "k".repeat(20);
    let ino = files.remove(&name).unwrap();
    let want = format!("metadata: inode {ino}: wrong checksum");
    assert_eq!(damaged(lookup(&node, &name)), want);
    let found = inode::contents(&node.store.meta().read(), ino);
    assert_eq!(damaged(found), want);
    assert_eq!(node.store.meta().alarm(), Some(want));

    for (name, ino) in &files {
        assert_eq!(lookup(&node, name).unwrap(), *ino);
        assert_eq!(node.read(*ino), name.repeat(5).as_bytes());
    }
    let all = dirent::readdir(&node.store.meta().read(), ROOT, Cookie(0), 1 << 20, true);
    for entry in all.unwrap().0 {
        assert_eq!(
            entry.attr.is_none(),
            entry.ino == ino || entry.name[0] == b'.'
        );
    }
}

#[test]
fn a_corrupt_name_is_an_error() {
    let dir = Dir::new("sm");
    let mut files = letters(&dir.0);
    rot(&dir.0, &[b'k'; 20]);
    let node = Node::open(&dir.0);
    let name = "k".repeat(20);
    files.remove(&name);
    let mut changed = name.clone().into_bytes();
    changed[10] ^= 4;
    let changed = String::from_utf8(changed).unwrap();
    for name in [&name, &changed] {
        let want = format!("metadata: directory 1: name \"{changed}\": wrong checksum");
        assert_eq!(damaged(lookup(&node, name)), want);
    }
    let all = dirent::readdir(&node.store.meta().read(), ROOT, Cookie(0), 1 << 20, false);
    assert!(damaged(all).starts_with("metadata: directory 1: entry "));
    for (name, ino) in &files {
        assert_eq!(lookup(&node, name).unwrap(), *ino);
    }
    match lookup(&node, "b") {
        Err(OpError::Fs(FsError::NotFound)) => {}
        other => panic!("{other:?}"),
    }
}
