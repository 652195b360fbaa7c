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

//! Reads a database that may be damaged, page by page and without LMDB, which trusts
//! its file.  Only records with valid checksums are passed on.
//! Integers are in the byte order of the machine; W is the size of its word.
//!
//! ```text
//! page:       offset  size
//!                  0     W  its number
//!              W + 2     2  flags: 1 branch, 2 leaf
//!              W + 4     2  end of the node offsets
//!              W + 6     2  start of the nodes
//!              W + 8        node offsets, 2 bytes each; or a value, in an overflow page
//!
//! node:            0     4  size of the value; in a branch, low bits of the child's number
//!                  4     2  1: the value is in overflow pages; in a branch, high bits
//!                  6     2  size of the key
//!                  8        the key, then the value or the number of its first page
//!
//! pages 0, 1:  W + 8     4  magic
//!           3 W + 16        two trees, 5 W + 8 bytes each.  The first begins with the
//!                           page size; the second has the tree of each named database.
//!                           A tree ends in the number of its root.
//!          13 W + 32     W  the number of the last page in use
//!          14 W + 32     W  the number of the commit
//! ```
//!
//! Pages 0 and 1 describe the last two commits.

mod structure;

use super::record::{is_key_intact, verified_value};
use super::schema::RECORDS;
use crate::env::file::FileExt;
use crate::env::file::fs::File;
use std::collections::HashSet;
use std::io;
use std::ops::Range;
use std::path::Path;

const W: usize = size_of::<usize>();
const HEAD: usize = W + 8;
const TREES: usize = 3 * W + 16;
const TREE: usize = 5 * W + 8;
const LAST_PAGE: usize = TREES + 2 * TREE;
const COMMIT: usize = LAST_PAGE + W;
const NODE: usize = 8;
const MAGIC: usize = 0xbeef_c0de;
const BRANCH: usize = 1;
const LEAF: usize = 2;
const OVERFLOW: usize = 1;
const PAGE_SIZES: [usize; 5] = [4096, 8192, 16384, 32768, 65536];
/// Bytes by which the last page may lie beyond twice the file's length.  LMDB does not write pages
/// that one commit both allocates and frees.
const UNWRITTEN_MAX: usize = 512 << 20;
const DEPTH_MAX: usize = 32;
const ROOTS_MAX: usize = 64;
const VALUE_MAX: usize = 64 << 20;
/// Sorts after every key.
const END: &[u8] = &[0xff];

/// Sorted ranges of keys whose records may have been lost.
#[derive(Clone, Debug, Default)]
pub struct LostKeys(pub Vec<Range<Vec<u8>>>);

impl LostKeys {
    pub fn has(&self, key: &[u8]) -> bool {
        self.first_after(key).is_some_and(|start| start <= key)
    }

    /// Whether a key at or after `from` with this prefix may have been lost.
    pub fn intersects(&self, from: &[u8], prefix: &[u8]) -> bool {
        let start = self.first_after(from);
        start.is_some_and(|start| start <= from || start.starts_with(prefix))
    }

    /// The start of the first range that ends after `key`.
    fn first_after(&self, key: &[u8]) -> Option<&[u8]> {
        let before = self.0.partition_point(|range| range.end.as_slice() <= key);
        self.0.get(before).map(|range| range.start.as_slice())
    }
}

pub type Visitor<'a> = &'a mut dyn FnMut(&[u8], &[u8]);

#[derive(Default)]
pub struct WalkResult {
    pub lost: LostKeys,
    reached: HashSet<usize>,
    /// The successor of the last intact key, and whether damage was found since that key.
    next: Vec<u8>,
    is_in_gap: bool,
}

impl WalkResult {
    /// Records the keys up to `key` as lost, if damage was found since the last intact key.
    fn end_gap(&mut self, key: &[u8]) {
        if std::mem::take(&mut self.is_in_gap) {
            self.lost.0.push(self.next.clone()..key.to_vec());
        }
    }
}

pub struct Pages {
    file: File,
    size: usize,
    count: usize,
}

/// Reads a native-endian integer of `len` bytes at offset `at`.
fn int(bytes: &[u8], at: usize, len: usize) -> Option<usize> {
    let bytes = bytes.get(at..)?.get(..len)?;
    match len {
        2 => Some(usize::from(u16::from_ne_bytes(bytes.try_into().ok()?))),
        4 => Some(u32::from_ne_bytes(bytes.try_into().ok()?) as usize),
        _ => Some(usize::from_ne_bytes(bytes.try_into().ok()?)),
    }
}

struct PageNode<'a> {
    size: usize,
    flags: usize,
    key: &'a [u8],
    rest: &'a [u8],
}

impl PageNode<'_> {
    /// Parses the LMDB node (one entry of a page) at offset `at`; None if it exceeds the page.
    fn at(page: &[u8], at: usize) -> Option<PageNode<'_>> {
        let key = int(page, at + 6, 2)?;
        let (key, rest) = page.get(at + NODE..)?.split_at_checked(key)?;
        Some(PageNode {
            size: int(page, at, 4)?,
            flags: int(page, at + 4, 2)?,
            key,
            rest,
        })
    }

    /// The child page number in an LMDB branch node, which is stored in the size and flags fields.
    fn child(&self) -> usize {
        self.size | self.flags.checked_shl(32).unwrap_or(0)
    }

    /// Bytes that the node occupies in a leaf page.
    fn footprint(&self) -> usize {
        let is_inline = self.flags & OVERFLOW == 0;
        let value = if is_inline { self.size } else { W };
        value.saturating_add(NODE + self.key.len() + 1) & !1
    }
}

/// The nodes of an LMDB page; None for one that does not lie within the page.
fn nodes(page: &[u8]) -> Vec<Option<PageNode<'_>>> {
    let end = int(page, W + 4, 2).unwrap_or(0).min(page.len());
    let node = |slot| PageNode::at(page, int(page, slot, 2)?);
    (HEAD..end).step_by(2).map(node).collect()
}

impl Pages {
    /// Opens the database file in `dir`; None if there is none.  The page size is taken from the
    /// position of the second meta page, or else from the first.
    pub fn open(dir: &Path) -> io::Result<Option<Pages>> {
        let file = match File::open(dir.join("data.mdb")) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
            file => file?,
        };
        let len = file.metadata()?.len() as usize;
        let size = PAGE_SIZES[0];
        let count = 0;
        let mut pages = Pages { file, size, count };
        let word = |at| int(&pages.read(at, 4)?, 0, 4);
        let matches = |size: &usize| word(size + HEAD) == Some(MAGIC);
        let recorded = word(TREES).filter(|size| PAGE_SIZES.contains(size));
        let found = PAGE_SIZES.into_iter().find(matches);
        pages.size = found.or(recorded).unwrap_or(size);
        pages.count = len / pages.size;
        Ok(Some(pages))
    }

    fn read(&self, at: usize, len: usize) -> Option<Vec<u8>> {
        let mut bytes = vec![0; len];
        self.file.read_exact_at(&mut bytes, at as u64).ok()?;
        Some(bytes)
    }

    fn page(&self, number: usize) -> Option<Vec<u8>> {
        self.read(number.checked_mul(self.size)?, self.size)
    }

    /// Whether the page size or the number of the last page is corrupt.  LMDB would divide by the
    /// first and size its map by the second, both unchecked.  False if they are unreadable.
    pub fn has_bad_sizes(&self) -> bool {
        let field = |page: usize, at, len| int(&self.read(page + at, len)?, 0, len);
        let check = || {
            let size = field(0, TREES, 4)?;
            if !PAGE_SIZES.contains(&size) {
                return Some(true);
            }
            let is_second = field(0, COMMIT, W)? < field(size, COMMIT, W)?;
            let current = if is_second { size } else { 0 };
            let last_max = 2 * self.count + UNWRITTEN_MAX / size;
            Some(field(current, TREES, 4)? != size || field(current, LAST_PAGE, W)? > last_max)
        };
        check().unwrap_or(false)
    }

    /// The root pages of the last two commits; None where a meta page is unreadable.
    pub fn roots(&self) -> [Option<usize>; 2] {
        [0, 1].map(|number| self.root_in(int(&self.page(number)?, LAST_PAGE - W, W)?))
    }

    /// The root page that LMDB would use: that of the later commit.  None if a meta page is damaged.
    pub fn current_root(&self) -> Option<usize> {
        let commit = |number| {
            let page = self.page(number)?;
            int(&page, COMMIT, W).filter(|_| int(&page, HEAD, 4) == Some(MAGIC))
        };
        let [first, second] = self.roots();
        if commit(0)? < commit(1)? {
            second
        } else {
            first
        }
    }

    /// Searches the file for the root pages of earlier commits, without using the meta pages.  Most
    /// of these trees have had pages reused since.
    pub fn other_roots(&self) -> Vec<usize> {
        let roots = (0..self.count).filter_map(|number| self.root_in(number));
        roots.take(ROOTS_MAX).collect()
    }

    /// The root page of the records, if page `number` is a list of named databases.
    fn root_in(&self, number: usize) -> Option<usize> {
        let page = self.page(number)?;
        let node = PageNode::at(&page, int(&page, HEAD, 2)?)?;
        let matches = node.key.starts_with(RECORDS.as_bytes()) && node.size == TREE;
        int(node.rest, TREE - W, W).filter(|_| matches)
    }

    /// The checksums and the value of a record, as stored.
    fn stored(&self, node: &PageNode<'_>) -> Option<Vec<u8>> {
        if node.flags & OVERFLOW == 0 {
            return node.rest.get(..node.size).map(<[u8]>::to_vec);
        }
        let at = int(node.rest, 0, W)?.checked_mul(self.size)?;
        (node.size <= VALUE_MAX).then(|| self.read(at.checked_add(HEAD)?, node.size))?
    }

    /// Calls `each` for the valid records of the tree at `root`, in key order.
    pub fn walk(&self, root: Option<usize>, each: Visitor<'_>) -> WalkResult {
        let mut walked = WalkResult::default();
        match root {
            Some(root) => self.descend(root, &[]..END, DEPTH_MAX, &mut walked, each),
            None => walked.is_in_gap = true,
        }
        walked.end_gap(END);
        walked
    }

    /// Calls `each` for the valid records of the LMDB subtree at page `number`, whose keys must lie
    /// in `keys`, and notes the key ranges lost to damage in `w`.  `depth` limits the recursion.
    fn descend(
        &self,
        number: usize,
        keys: Range<&[u8]>,
        depth: usize,
        w: &mut WalkResult,
        each: Visitor<'_>,
    ) {
        let page = self.page(number);
        let Some(page) = page.filter(|_| depth > 0 && !w.reached.contains(&number)) else {
            w.is_in_gap = true;
            return;
        };
        let nodes = nodes(&page);
        w.is_in_gap |= nodes.is_empty();
        if int(&page, W + 2, 2).is_some_and(|flags| flags & BRANCH != 0) {
            w.reached.insert(number);
            let mut start = keys.start;
            for (n, node) in nodes.iter().enumerate() {
                let next = nodes.get(n + 1).and_then(Option::as_ref);
                let end = next.map_or(keys.end, |next| next.key.min(keys.end));
                match node {
                    Some(node) => self.descend(node.child(), start..end, depth - 1, w, each),
                    None => w.is_in_gap = true,
                }
                start = next.map_or(start, |next| next.key);
            }
            return;
        }
        let mut used = int(&page, W + 6, 2).unwrap_or(0);
        let mut is_intact = true;
        for node in &nodes {
            let node = node.as_ref().filter(|node| keys.contains(&node.key));
            let node = node.filter(|node| node.key >= w.next.as_slice());
            let stored = node.and_then(|node| Some((node, self.stored(node)?)));
            let stored = stored.filter(|(node, stored)| is_key_intact(node.key, stored));
            let Some((node, stored)) = stored else {
                w.is_in_gap = true;
                is_intact = false;
                continue;
            };
            used = used.saturating_add(node.footprint());
            w.end_gap(node.key);
            w.next = [node.key, &[0]].concat();
            match verified_value(node.key, &stored) {
                Some(value) => each(node.key, value),
                None => w.lost.0.push(node.key.to_vec()..w.next.clone()),
            }
        }
        // Nodes fill their part of the page, so a shortfall means that the node count is too low.
        w.is_in_gap |= is_intact && used != self.size;
        if is_intact {
            w.reached.insert(number);
        }
    }

    /// Calls `each` for records in the lost ranges that are found in leaves the walk did not reach.
    /// Such a leaf is either below a damaged branch, or free and stale.
    pub fn strays(&self, walked: &WalkResult, each: Visitor<'_>) {
        if walked.lost.0.is_empty() {
            return;
        }
        for number in (0..self.count).filter(|number| !walked.reached.contains(number)) {
            let page = self.page(number).unwrap_or_default();
            if (int(&page, 0, W), int(&page, W + 2, 2)) != (Some(number), Some(LEAF)) {
                continue;
            }
            let nodes = nodes(&page).into_iter().flatten();
            for node in nodes.filter(|node| walked.lost.has(node.key)) {
                let stored = self.stored(&node).unwrap_or_default();
                if let Some(value) = verified_value(node.key, &stored) {
                    each(node.key, value);
                }
            }
        }
    }
}
