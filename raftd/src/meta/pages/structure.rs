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

//! Verifies LMDB's own data: the page headers and the free list.  They have no checksums, and
//! corruption of them can crash every commit while all records stay readable.
//!
//! pages.rs describes the rest of the file format.
//!
//! ```text
//! tree:            offset  size
//!                       4     2  flags: 8 in the free list, whose keys are integers
//!                       6     2  depth
//!
//! overflow page:    W + 2     2  flags: 4
//!                   W + 4     4  number of pages
//!
//! free list:  the key is the number of a commit; the value is a count, then that many page
//!             numbers in descending order, W bytes each
//! ```

use super::{BRANCH, COMMIT, DEPTH_MAX, HEAD, LAST_PAGE, LEAF, NODE, OVERFLOW, TREE, TREES, W};
use super::{PageNode, Pages, int, nodes};

const OVERFLOW_PAGE: usize = 4;
const INTEGER_KEYS: usize = 8;
/// The node flag of a named database.
const SUBTREE: usize = 2;
const NO_PAGE: usize = usize::MAX;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Tree {
    FreeList,
    /// The list of named databases.
    Names,
    Records,
}

/// Walks the trees of one commit.  Each method returns None at an inconsistent or unreadable page.
struct Checker<'a> {
    pages: &'a Pages,
    /// For each page, whether it was found in a tree or in the free list.
    is_claimed: Vec<bool>,
    commit: usize,
    /// The last free list key seen: the commit that freed those pages.
    freed_by: usize,
}

fn require(condition: bool) -> Option<()> {
    condition.then_some(())
}

impl Pages {
    /// Whether all trees of the last commit are well-formed, and no page is referenced twice.
    pub fn has_valid_structure(&self) -> bool {
        !self.has_bad_sizes() && self.check_structure().is_some()
    }

    /// Walks the free list and all trees of the latest commit.  None at the first inconsistency.
    fn check_structure(&self) -> Option<()> {
        let first = self.page(0)?;
        let second = self.page(1)?;
        let is_second = int(&first, COMMIT, W)? < int(&second, COMMIT, W)?;
        let header = if is_second { second } else { first };
        let mut checker = Checker {
            pages: self,
            is_claimed: vec![false; int(&header, LAST_PAGE, W)?.checked_add(1)?],
            commit: int(&header, COMMIT, W)?,
            freed_by: 0,
        };
        (0..2).try_for_each(|number| checker.claim(number))?;
        checker.tree(Tree::FreeList, header.get(TREES..)?)?;
        checker.tree(Tree::Names, header.get(TREES + TREE..)?)
    }
}

impl Checker<'_> {
    /// Marks a page as referenced.  None if it already was, or lies beyond the last page.
    fn claim(&mut self, number: usize) -> Option<()> {
        require(!std::mem::replace(self.is_claimed.get_mut(number)?, true))
    }

    /// Marks page `number` as referenced, and reads it.  None if it was referenced before, or its
    /// header lacks its own number or exactly these `flags`.
    fn load(&mut self, number: usize, flags: usize) -> Option<Vec<u8>> {
        self.claim(number)?;
        let page = self.pages.page(number)?;
        (int(&page, 0, W)? == number && int(&page, W + 2, 2)? == flags).then_some(page)
    }

    /// Verifies a B-tree, given LMDB's `description` of it: its flags, depth and root page.
    fn tree(&mut self, tree: Tree, description: &[u8]) -> Option<()> {
        let flags = match tree {
            Tree::FreeList => INTEGER_KEYS,
            Tree::Names | Tree::Records => 0,
        };
        require(int(description, 4, 2)? == flags)?;
        match (int(description, 6, 2)?, int(description, TREE - W, W)?) {
            (0, NO_PAGE) => Some(()),
            (depth @ 1..=DEPTH_MAX, root) => self.subtree(tree, root, depth),
            _ => None,
        }
    }

    /// Verifies page `number` and all pages below it; `depth` is 1 for a leaf.  None if one is
    /// malformed, or its nodes do not exactly fill their part of the page.
    fn subtree(&mut self, tree: Tree, number: usize, depth: usize) -> Option<()> {
        let page = self.load(number, if depth == 1 { LEAF } else { BRANCH })?;
        let offsets_end = int(&page, W + 4, 2)?;
        let mut used = int(&page, W + 6, 2)?;
        require(HEAD < offsets_end && offsets_end <= used && offsets_end % 2 == 0)?;
        for node in nodes(&page) {
            let node = node?;
            let footprint = match depth {
                1 => self.record(tree, &node).map(|()| node.footprint())?,
                _ => {
                    self.subtree(tree, node.child(), depth - 1)?;
                    (NODE + node.key.len()).next_multiple_of(2)
                }
            };
            used = used.checked_add(footprint)?;
        }
        require(used == page.len())
    }

    /// Verifies what a leaf node refers to: a named database, overflow pages or a list of free
    /// pages.
    fn record(&mut self, tree: Tree, node: &PageNode<'_>) -> Option<()> {
        match (tree, node.flags) {
            (Tree::Names, SUBTREE) => return self.tree(Tree::Records, node.rest.get(..node.size)?),
            (Tree::FreeList | Tree::Records, 0) => {}
            (Tree::FreeList | Tree::Records, OVERFLOW) => self.overflow(node)?,
            _ => return None,
        }
        match tree {
            Tree::FreeList => self.free_pages(node),
            Tree::Names | Tree::Records => Some(()),
        }
    }

    /// Checks that the overflow pages of a large value can hold it, and marks them as referenced.
    fn overflow(&mut self, node: &PageNode<'_>) -> Option<()> {
        let first = int(node.rest, 0, W)?;
        let count = int(&self.load(first, OVERFLOW_PAGE)?, W + 4, 4)?;
        require(node.size.checked_add(HEAD)? <= count.checked_mul(self.pages.size)?)?;
        (first + 1..first.checked_add(count)?).try_for_each(|number| self.claim(number))
    }

    /// Verifies one record of LMDB's free list, which lists the pages that one commit has freed,
    /// and marks those as referenced.  None if it is out of order, or a page is referenced twice.
    fn free_pages(&mut self, node: &PageNode<'_>) -> Option<()> {
        let freed_by = int(node.key, 0, W).filter(|_| node.key.len() == W)?;
        require(self.freed_by < freed_by && freed_by <= self.commit)?;
        self.freed_by = freed_by;
        // A list can exceed `VALUE_MAX`, so read it directly.
        let list = match node.flags {
            OVERFLOW => {
                let at = int(node.rest, 0, W)?.checked_mul(self.pages.size)?;
                self.pages.read(at.checked_add(HEAD)?, node.size)?
            }
            _ => node.rest.get(..node.size)?.to_vec(),
        };
        let mut previous = NO_PAGE;
        for n in 1..=int(&list, 0, W)? {
            let number = int(&list, n * W, W).filter(|number| *number < previous)?;
            self.claim(number)?;
            previous = number;
        }
        Some(())
    }
}
