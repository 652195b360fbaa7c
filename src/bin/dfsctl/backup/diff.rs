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

//! A walk of one tree or of two at once, and dfsctl snapshot diff.
//!
//! Files do not know their names, so a rename shows as a removal and an addition.

use super::format::{Fingerprint, Quota};
use super::tree::{self, Damage, Listing, Node, Tree};
use super::{Target, offline, status};
use crate::client::restrict;
use crate::files::escape;
use crate::files::plan::UserPath;
use crate::files::report::{Failure, Outcome};
use crate::files::session::Session;
use common::fs::FsError;
use common::getopt::Args;
use common::msg::FsOp;
use common::snapshot::{self, TreeQuota};
use common::sys::file::Stdout;
use std::cmp::Ordering;
use std::collections::{HashMap, HashSet};
use std::ffi::OsString;
use std::io::{self, BufWriter, Write};

/// Only the innermost directories keep their listings in memory.  The others read them again.
const LISTINGS_KEPT: usize = 8;

/// What one name is in the old and in the new tree.  If both exist, they have the same file type.
#[derive(Clone, Debug, Default)]
pub struct Pair {
    pub old: Option<Node>,
    pub new: Option<Node>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    Added,
    Removed,
    Modified,
    Unchanged,
}

pub enum Step {
    /// A name whose file type has changed comes twice: removed, with its subtree, and then added.
    Entry(Pair),
    /// All entries of this directory have been visited.
    Leave(Pair),
    /// An entry, or the rest of a directory, is damaged.  Only a walk of one tree may go on.
    Unreadable(Failure),
}

/// Visits two trees depth first, with the entries of each directory in name order.
pub struct Walk {
    with_data: bool,
    /// The tops of the two trees, until they are visited.
    tops: Pair,
    stack: Vec<Directory>,
    path: Vec<u8>,
    /// The last step has pushed a directory.
    has_entered: bool,
    is_skipping: bool,
}

struct Directory {
    pair: Pair,
    /// The length of its path.
    path_len: usize,
    old: Option<Listing>,
    new: Option<Listing>,
}

impl Pair {
    /// Classifies the difference between the old and the new file.  ctime is not compared: the
    /// clocks of leaders differ, and it changes for invisible reasons.
    pub fn change(&self) -> Change {
        let (old, new) = match (&self.old, &self.new) {
            (Some(old), Some(new)) => (old, new),
            (Some(_), None) => return Change::Removed,
            (None, _) => return Change::Added,
        };
        let common = |Node { attr, .. }: &Node| (attr.mode, attr.uid, attr.gid, attr.mtime);
        let of_file = |Node { attr, .. }: &Node| (attr.size, attr.nlink, attr.rdev);
        let is_same = common(old) == common(new)
            && old.xattrs == new.xattrs
            && (new.attr.is_dir() || self.has_same_data() && of_file(old) == of_file(new));
        if is_same {
            Change::Unchanged
        } else {
            Change::Modified
        }
    }

    /// Whether both are the same inode with the same version of its data.
    pub fn has_same_data(&self) -> bool {
        let version = |node: &Node| (node.ino(), node.attr.data_version);
        self.old.as_ref().map(version) == self.new.as_ref().map(version)
    }

    pub fn is_dir(&self) -> bool {
        self.old.iter().chain(&self.new).any(|n| n.attr.is_dir())
    }
}

impl Walk {
    /// Starts a walk of the one tree below `top`, whose files appear as the `new` ones.
    pub fn single(top: Option<Node>) -> Walk {
        Walk::new(None, top, false)
    }

    /// Starts a walk of two trees side by side.  `with_data` fills `Node::data` in the new tree.
    pub fn new(old: Option<Node>, new: Option<Node>, with_data: bool) -> Walk {
        Walk {
            with_data,
            tops: Pair { old, new },
            stack: Vec::new(),
            path: Vec::new(),
            has_entered: false,
            is_skipping: false,
        }
    }

    /// The path of the last step, such as `a/b`.  It is empty for the top.
    pub fn path(&self) -> &[u8] {
        &self.path
    }

    /// The last component of `path`.
    pub fn name(&self) -> &[u8] {
        self.path.rsplit(|b| *b == b'/').next().unwrap_or_default()
    }

    /// If the last step was the `Entry` of a directory, omits its entries and its `Leave`.
    pub fn skip(&mut self) {
        self.is_skipping = self.has_entered;
    }

    /// Advances the walk by one entry, or leaves a finished directory.  Returns None at the end.
    pub fn next(&mut self, session: &mut Session) -> Outcome<Option<Step>> {
        self.has_entered = false;
        if let Some(mut skipped) = self.stack.pop_if(|_| self.is_skipping) {
            skipped.release(session);
            self.is_skipping = false;
        }
        let Some(dir) = self.stack.last_mut() else {
            self.path.clear();
            let old = self.tops.old.as_ref();
            let new = self.tops.new.as_ref();
            let order = compare(old.map(|n| (&[][..], n)), new.map(|n| (&[][..], n)));
            let step = order.map(|order| {
                let old = self.tops.old.take_if(|_| order.is_le());
                let new = self.tops.new.take_if(|_| order.is_ge());
                self.visit(session, Pair { old, new })
            });
            return step.transpose();
        };
        self.path.truncate(dir.path_len);
        if let Err(Damage { name, error }) = dir.fill(session)? {
            let what = match name {
                Some(name) => {
                    self.push_name(&name);
                    "entry"
                }
                None => "rest of the directory",
            };
            let path = escape(&self.path);
            let failure = Failure::Error(format!("./{path}: {what} unreadable: {error}"));
            return match error {
                FsError::Io => Ok(Some(Step::Unreadable(failure))),
                _ => Err(failure),
            };
        }
        let Some((name, pair)) = dir.pop() else {
            dir.release(session);
            return Ok(self.stack.pop().map(|dir| Step::Leave(dir.pair)));
        };
        self.push_name(&name);
        self.visit(session, pair).map(Some)
    }

    fn push_name(&mut self, name: &[u8]) {
        if !self.path.is_empty() {
            self.path.push(b'/');
        }
        self.path.extend(name);
    }

    /// Enters `pair` if it is a directory.
    fn visit(&mut self, session: &mut Session, pair: Pair) -> Outcome<Step> {
        if !pair.is_dir() {
            return Ok(Step::Entry(pair));
        }
        let open = |node: Option<&Node>, parent: Option<&mut Listing>, with_data| {
            let dir = node?.attr.ino;
            let prefetched = parent.and_then(|parent| parent.take_child(dir));
            Some(prefetched.unwrap_or_else(|| Listing::new(dir, with_data)))
        };
        let (old, new) = match self.stack.last_mut() {
            Some(parent) => (parent.old.as_mut(), parent.new.as_mut()),
            None => (None, None),
        };
        let dir = Directory {
            old: open(pair.old.as_ref(), old, false),
            new: open(pair.new.as_ref(), new, self.with_data),
            pair: pair.clone(),
            path_len: self.path.len(),
        };
        for parent in self
            .stack
            .last_mut()
            .into_iter()
            .flat_map(Directory::listings)
        {
            parent.prefetch_child(session)?;
        }
        self.stack.push(dir);
        self.has_entered = true;
        if let Some(outer) = self.stack.iter_mut().nth_back(LISTINGS_KEPT) {
            outer.release(session);
        }
        Ok(Step::Entry(pair))
    }
}

impl Directory {
    fn listings(&mut self) -> impl Iterator<Item = &mut Listing> {
        self.old.iter_mut().chain(&mut self.new)
    }

    /// Makes the next entry of the old and the new listing available to `pop`.  The inner error is
    /// damage in a listing; the outer one is a failure of the session.
    fn fill(&mut self, session: &mut Session) -> Outcome<Result<(), Damage>> {
        for listing in self.listings() {
            if let Err(e) = listing.fill(session)? {
                return Ok(Err(e));
            }
            listing.prefetch_child(session)?;
        }
        Ok(Ok(()))
    }

    /// Removes and returns the next name in order, with its file in each tree.  Call `fill` first.
    fn pop(&mut self) -> Option<(Vec<u8>, Pair)> {
        let order = compare(
            self.old.as_ref().and_then(Listing::peek),
            self.new.as_ref().and_then(Listing::peek),
        )?;
        let pop = |side: &mut Option<Listing>, is_next: bool| {
            let listing = side.as_mut().filter(|_| is_next);
            listing.and_then(Listing::pop).unzip()
        };
        let (old_name, old) = pop(&mut self.old, order.is_le());
        let (new_name, new) = pop(&mut self.new, order.is_ge());
        Some((old_name.or(new_name)?, Pair { old, new }))
    }

    /// Frees the memory of both listings.  They are read again if the walk returns to them.
    fn release(&mut self, session: &mut Session) {
        self.listings().for_each(|listing| listing.release(session));
    }
}

/// Which entry comes next: the old (Less), the new (Greater), or both as a pair.
fn compare(old: Option<(&[u8], &Node)>, new: Option<(&[u8], &Node)>) -> Option<Ordering> {
    match (old, new) {
        (None, None) => None,
        (Some(_), None) => Some(Ordering::Less),
        (None, Some(_)) => Some(Ordering::Greater),
        (Some(old), Some(new)) if old.1.kind() == new.1.kind() => Some(old.0.cmp(new.0)),
        (Some(old), Some(new)) => Some(old.0.cmp(new.0).then(Ordering::Less)),
    }
}

/// The fingerprint of the tree below the directory `top`.
pub fn fingerprint(session: &mut Session, top: Node) -> Outcome<Fingerprint> {
    let mut walk = Walk::single(Some(top));
    let mut sum = Fingerprint::default();
    while let Some(step) = walk.next(session)? {
        match step {
            Step::Entry(Pair { new: Some(n), .. }) => {
                sum.add(walk.path(), &n.attr, &n.target, &n.xattrs);
            }
            Step::Unreadable(failure) => return Err(failure),
            _ => {}
        }
    }
    Ok(sum)
}

/// The quotas of the directory `top` and of those below it.
pub fn quotas(session: &mut Session, tree: &Tree, top: &Node) -> Outcome<Vec<Quota>> {
    find_quotas(session, tree, top).map_err(|failure| failure.at("quotas"))
}

/// Fetches the quotas of `tree`, and returns those at or below `top` with their relative paths.
fn find_quotas(session: &mut Session, tree: &Tree, top: &Node) -> Outcome<Vec<Quota>> {
    let list = tree::fetch(session, FsOp::SnapshotQuotas { root: tree.root })?;
    let list = list.and_then(|bytes| snapshot::decode::<Vec<TreeQuota>>(&bytes));
    let slot = snapshot::split_ino(tree.root).0;
    let mut limits = HashMap::new();
    // raftd knows only inode numbers.  The walk for their paths enters only these directories.
    let mut above = HashSet::new();
    for quota in list.map_err(Failure::error)? {
        let mut dir = snapshot::join_ino(slot, snapshot::split_ino(quota.dir).1);
        limits.insert(dir, (quota.bytes, quota.inodes));
        while dir != tree.root {
            match tree::lookup(session, dir, b"..")? {
                Some(parent) if above.insert(parent.ino) => dir = parent.ino,
                _ => break,
            }
        }
    }
    let mut walk = Walk::single(Some(top.clone()));
    let mut quotas = Vec::new();
    // The caller's own walk reports any damage.
    while let Some(step) = walk.next(session)? {
        if let Step::Entry(Pair { new: Some(n), .. }) = step {
            quotas.extend(limits.get(&n.attr.ino).map(|&(bytes, inodes)| Quota {
                path: walk.path().into(),
                bytes,
                inodes,
            }));
            if !above.contains(&n.attr.ino) {
                walk.skip();
            }
        }
    }
    Ok(quotas)
}

/// Runs dfsctl snapshot diff: prints each path that was added (+), removed (-) or modified (M)
/// between a snapshot and a second one or the present state.
pub fn main(args: Args, target: &Target) -> Outcome {
    let mut names = args.operands;
    let is_path = |word: &OsString| word.as_encoded_bytes().contains(&b'/');
    let path = names.pop_if(|word| is_path(word));
    let path = UserPath::from_os(&path.unwrap_or("/".into()))?;
    if !matches!(names.len(), 1 | 2) || names.iter().any(is_path) {
        return Err(Failure::Usage);
    }
    let session = &mut match target {
        Target::Directory(dir) => offline::open(dir, false, true)?,
        Target::Socket(_) => target.attach()?,
    };
    // unix: the status of the node, if a snapshot cannot be opened.
    restrict("stdio unix");
    let top = session
        .locate(&path)
        .map_err(|f| status::explain(f, target))?;
    let mut find = |name: Option<&OsString>| {
        let tree = Tree::open(session, name.map(OsString::as_os_str));
        let tree = tree.map_err(|failure| status::explain(failure, target))?;
        tree.find(session, &top).map(|found| (found, tree))
    };
    let (old, old_tree) = find(names.first())?;
    let (new, new_tree) = find(names.get(1))?;
    restrict("stdio");
    let is_missing = old.is_none() && new.is_none();
    let tops = Pair { old, new };
    // A link that has changed is a difference.  For any other, no output would hide its files.
    if is_missing || tops.change() == Change::Unchanged {
        new_tree.refuse_link(session, &top, path.has_slash())?;
        old_tree.refuse_link(session, &top, path.has_slash())?;
    }
    if is_missing {
        return Err(Failure::error(FsError::NotFound).at(&path));
    }
    let mut walk = Walk::new(tops.old, tops.new, false);
    let top = escape(&top.0);
    let at_stdout = |e| Failure::error(e).at("stdout");
    let mut out = BufWriter::new(Stdout::open().map_err(at_stdout)?);
    let written = loop {
        let sign = match walk.next(session)? {
            None => break out.flush().and_then(|()| out.into_parts().0.finish()),
            Some(Step::Unreadable(failure)) => return Err(failure),
            Some(Step::Leave(_)) => continue,
            Some(Step::Entry(pair)) => match pair.change() {
                Change::Added => '+',
                Change::Removed => '-',
                Change::Modified => 'M',
                Change::Unchanged => continue,
            },
        };
        let has_slash = top == "/" || walk.path().is_empty();
        let slash = if has_slash { "" } else { "/" };
        if let Err(e) = writeln!(out, "{sign} {top}{slash}{}", escape(walk.path())) {
            break Err(e);
        }
    };
    match written {
        // As with the other commands, a reader such as head(1) may stop early.
        Err(e) if e.kind() != io::ErrorKind::BrokenPipe => Err(at_stdout(e)),
        _ => Ok(()),
    }
}
