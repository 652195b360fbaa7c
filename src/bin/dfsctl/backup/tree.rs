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

//! Reads the names and attributes of a snapshot, or of the live tree.

use super::format::Xattr;
use crate::files::escape;
use crate::files::reader::Reader;
use crate::files::report::{Failure, Outcome};
use crate::files::session::{Session, unexpected_reply};
use common::fs::{Attr, FsError, InodeNo, NAME_MAX, ReqId, S_IFMT, Time, check_name};
use common::identity::{ClusterId, ClusterIdentity};
use common::msg::{FsOp, FsRep};
use common::snapshot::{
    self, BackupOp, OpenSnapshot, SNAPSHOTS_MAX, TreeEntry, TreeFile, TreePage,
};
use common::transaction::TreePath;
use std::collections::VecDeque;
use std::ffi::OsStr;

/// A file of any type.
#[derive(Clone, Debug, Default)]
pub struct Node {
    pub attr: Attr,
    /// In name order, including the ACLs.
    pub xattrs: Vec<Xattr>,
    /// The target of a symbolic link.
    pub target: Vec<u8>,
    /// All data of a small file, if it came with the listing.
    pub data: Option<Vec<u8>>,
    /// Offline only: its last change is not known to be committed.
    pub is_uncertain: bool,
}

/// A snapshot, which stays pinned until the session ends, or the live tree.
#[derive(Clone, Debug, Default)]
pub struct Tree {
    pub root: InodeNo,
    pub cluster: String,
    pub identity: Option<ClusterIdentity>,
    pub name: String,
    pub index: u64,
    pub time: Time,
}

/// The entries of one directory, in name order.  The next page is requested ahead.
pub struct Listing {
    dir: InodeNo,
    with_data: bool,
    /// The next entry, with all its extended attributes.
    head: Option<(Vec<u8>, Node)>,
    /// The entries after `head`, and the directories among both.
    entries: VecDeque<TreeEntry>,
    subdirs: VecDeque<InodeNo>,
    /// The name that was consumed last.
    position: Vec<u8>,
    /// The name after which the next page begins; None after the last page.
    next_page: Option<Vec<u8>>,
    request: Option<ReqId>,
    /// The listing of the first of `subdirs`, if it has been requested.
    child: Option<Box<Listing>>,
}

/// A part of a directory that cannot be read.  The listing goes on behind it.
pub struct Damage {
    /// The entry, or None for the rest of the directory.
    pub name: Option<Vec<u8>>,
    pub error: FsError,
}

impl Node {
    pub fn reader(&self, session: &mut Session) -> Outcome<Reader> {
        Reader::new(session, &self.attr, self.data.clone())
    }

    /// The S_IFMT bits.
    pub fn kind(&self) -> u32 {
        self.attr.mode & S_IFMT
    }

    /// The inode number without the slot, which is the same in all snapshots.
    pub fn ino(&self) -> u64 {
        snapshot::split_ino(self.attr.ino).1.0
    }

    /// Builds a node from a listed file, and fetches its extended attributes if the listing has
    /// left them out.  The inner error concerns only this file; the outer one is a failure of the
    /// session.
    fn new(session: &mut Session, file: TreeFile) -> Outcome<Result<Node, FsError>> {
        let xattrs = match file.xattrs {
            Some(xattrs) => Ok(xattrs),
            None => xattrs(session, file.attr.ino)?,
        };
        let (target, data) = if file.attr.is_symlink() {
            (file.data, None)
        } else {
            (Vec::new(), Some(file.data).filter(|data| !data.is_empty()))
        };
        Ok(xattrs.map(|xattrs| Node {
            attr: file.attr,
            xattrs,
            target,
            data,
            is_uncertain: file.is_uncertain,
        }))
    }
}

impl Tree {
    pub fn live() -> Tree {
        Tree {
            root: InodeNo::ROOT,
            ..Tree::default()
        }
    }

    /// Opens a snapshot.  Without a name, takes one that ends with the session.
    pub fn open(session: &mut Session, name: Option<&OsStr>) -> Outcome<Tree> {
        let Some(name) = name else {
            let opened = Tree::request(session, OpenSnapshot::Temporary);
            return opened.map_err(|failure| failure.at("temporary snapshot"));
        };
        let opened = match name.to_str().filter(|name| snapshot::is_valid_name(name)) {
            Some(name) => Tree::request(session, OpenSnapshot::Existing(name.into())),
            None => Err(Failure::error("not a valid snapshot name")),
        };
        opened.map_err(|failure| failure.at(escape(name.as_encoded_bytes())))
    }

    /// Takes a named snapshot and opens it.
    pub fn take(session: &mut Session, name: &str) -> Outcome<Tree> {
        let taken = Tree::request(session, OpenSnapshot::New(name.into()));
        taken.map_err(|failure| failure.at(name))
    }

    /// Has raftd open or take the snapshot `which`, and words its refusal for the user.
    fn request(session: &mut Session, which: OpenSnapshot) -> Outcome<Tree> {
        let is_temporary = matches!(which, OpenSnapshot::Temporary);
        let text = match session.call(FsOp::OpenSnapshot(which))? {
            Ok(FsRep::Snapshot(opened)) => {
                return Ok(Tree {
                    root: opened.root,
                    cluster: opened.cluster,
                    identity: opened.identity,
                    name: opened.name,
                    index: opened.index,
                    time: opened.time,
                });
            }
            Ok(_) => return Err(unexpected_reply()),
            Err(FsError::NotFound) => "no such snapshot".into(),
            // Each kind has its own limit, so dropping a snapshot of another kind would not help.
            Err(FsError::TooManyLinks) if is_temporary => format!("all {SNAPSHOTS_MAX} are in use"),
            Err(FsError::TooManyLinks) => format!(
                "restores and imports have left {SNAPSHOTS_MAX} snapshots: \
                 drop one whose name begins with before-"
            ),
            Err(e) => e.to_string(),
        };
        Err(Failure::Error(text))
    }

    /// Like `find`, but the file must exist.
    pub fn get(&self, session: &mut Session, path: &TreePath) -> Outcome<Node> {
        let found = self.find(session, path)?;
        found.ok_or_else(|| Failure::error(FsError::NotFound).at(escape(&path.0)))
    }

    /// The file at `path`, if there is one.  Symbolic links are not followed.
    pub fn find(&self, session: &mut Session, path: &TreePath) -> Outcome<Option<Node>> {
        let found = self.resolve(session, path);
        found.map_err(|failure| failure.at(escape(&path.0)))
    }

    /// Fails if `path` leads through a symbolic link, or ends in one and was typed `with_slash`.
    /// Other errors are left to `find`.
    pub fn refuse_link(&self, session: &mut Session, path: &TreePath, with_slash: bool) -> Outcome {
        let count = path
            .names()
            .count()
            .saturating_sub(usize::from(!with_slash));
        let mut dir = self.root;
        let mut at = TreePath(Vec::new());
        for name in path.names().take(count) {
            at.0.extend([b"/", name].concat());
            match lookup(session, dir, name) {
                Ok(Some(attr)) if attr.is_dir() => dir = attr.ino,
                Ok(Some(attr)) if attr.is_symlink() => {
                    let link = escape(&at.0);
                    let target = escape(&self.get(session, &at)?.target);
                    return Err(Failure::Error(format!(
                        "{link}: symbolic link to {target}: not followed: \
                         write the path with the target in place of the link"
                    )));
                }
                _ => break,
            }
        }
        Ok(())
    }

    /// Finds the file at `path` with its extended attributes and link target, without following
    /// symbolic links.  The caller adds the path to an error.
    fn resolve(&self, session: &mut Session, path: &TreePath) -> Outcome<Option<Node>> {
        let mut names: Vec<&[u8]> = path.names().collect();
        let Some(last) = names.pop() else {
            return self.root_node(session).map(Some);
        };
        let mut dir = self.root;
        for name in names {
            match lookup(session, dir, name)? {
                Some(attr) if attr.is_dir() => dir = attr.ino,
                _ => return Ok(None),
            }
        }
        // Only a listing tells everything about a file.  This one begins just before the name.
        let mut listing = Listing::new(dir, false);
        listing.next_page = last.split_last().map(|(byte, start)| {
            let mut before = [start, &[byte.saturating_sub(1)]].concat();
            before.resize(NAME_MAX, u8::MAX);
            before
        });
        let found = loop {
            match listing.fill(session)? {
                Err(damage) if damage.name.as_deref().is_none_or(|name| name == last) => {
                    return Err(Failure::error(damage.error));
                }
                Err(_) => {}
                Ok(()) => match listing.pop() {
                    Some((name, _)) if name.as_slice() < last => {}
                    other => break other.filter(|(name, _)| name == last),
                },
            }
        };
        listing.release(session);
        Ok(found.map(|(_, node)| node))
    }

    pub fn root_node(&self, session: &mut Session) -> Outcome<Node> {
        let reply = session.call(FsOp::Getattr { ino: self.root })?;
        let FsRep::Attr(attr) = reply.map_err(Failure::error)? else {
            return Err(unexpected_reply());
        };
        let file = TreeFile {
            xattrs: (!attr.xattrs).then(Vec::new),
            attr,
            data: Vec::new(),
            is_uncertain: false,
        };
        Node::new(session, file)?.map_err(Failure::error)
    }
}

/// The attributes of an entry of the directory `parent`, if it exists.  The name may be `..`.
pub fn lookup(session: &mut Session, parent: InodeNo, name: &[u8]) -> Outcome<Option<Attr>> {
    let name = name.into();
    match session.call(FsOp::Lookup { parent, name })? {
        Ok(FsRep::Attr(attr) | FsRep::Entry { attr, .. }) => Ok(Some(attr)),
        Ok(_) => Err(unexpected_reply()),
        Err(FsError::NotFound) => Ok(None),
        Err(e) => Err(Failure::error(e)),
    }
}

/// The cluster whose archive was imported into `dir`, if that is known.
pub fn origin(session: &mut Session, dir: InodeNo) -> Outcome<Option<ClusterId>> {
    match session.call(FsOp::Backup(BackupOp::Origin { dir }))? {
        Ok(FsRep::Origin(cluster)) => Ok(cluster),
        Ok(_) => Err(unexpected_reply()),
        // Damage to this record must not prevent a backup.
        Err(_) => Ok(None),
    }
}

/// The result of a request that is answered with Data.
pub fn fetch(session: &mut Session, op: FsOp) -> Outcome<Result<Vec<u8>, FsError>> {
    let id = session.queue(op, Vec::new())?;
    let answer = session.wait(id)?;
    match answer.result {
        Some(Ok(FsRep::Data { .. })) => Ok(Ok(answer.data().into())),
        Some(Err(e)) => Ok(Err(e)),
        _ => Err(unexpected_reply()),
    }
}

/// Fetches all extended attributes of `ino`, in name order.  The inner error concerns only this
/// file; the outer one is a failure of the session.
fn xattrs(session: &mut Session, ino: InodeNo) -> Outcome<Result<Vec<Xattr>, FsError>> {
    let names = match fetch(session, FsOp::Listxattr { ino })? {
        Ok(names) => names,
        Err(e) => return Ok(Err(e)),
    };
    let mut xattrs = Vec::new();
    for listed in names.split(|byte| *byte == 0).filter(|n| !n.is_empty()) {
        let name = listed.to_vec();
        match fetch(session, FsOp::Getxattr { ino, name })? {
            Ok(value) => xattrs.push((listed.to_vec(), value)),
            Err(e) => return Ok(Err(e)),
        }
    }
    xattrs.sort();
    Ok(Ok(xattrs))
}

impl Listing {
    pub fn new(dir: InodeNo, with_data: bool) -> Listing {
        Listing {
            dir,
            with_data,
            head: None,
            entries: VecDeque::new(),
            subdirs: VecDeque::new(),
            position: Vec::new(),
            next_page: Some(Vec::new()),
            request: None,
            child: None,
        }
    }

    /// Makes the next entry, if there is one, available to `peek` and `pop`.
    pub fn fill(&mut self, session: &mut Session) -> Outcome<Result<(), Damage>> {
        while self.head.is_none() {
            let Some(TreeEntry { name, file }) = self.entries.pop_front() else {
                self.request_page(session)?;
                let Some(id) = self.request.take() else {
                    break;
                };
                match self.receive_page(session, id)? {
                    Ok(()) => continue,
                    Err(error) => return Ok(Err(Damage { name: None, error })),
                }
            };
            let ino = file.as_ref().ok().map(|file| file.attr.ino);
            match file.map_or_else(|e| Ok(Err(e)), |file| Node::new(session, file))? {
                Ok(node) => self.head = Some((name, node)),
                Err(error) => {
                    self.consume(&name, ino);
                    let name = Some(name);
                    return Ok(Err(Damage { name, error }));
                }
            }
        }
        Ok(Ok(()))
    }

    pub fn peek(&self) -> Option<(&[u8], &Node)> {
        let (name, node) = self.head.as_ref()?;
        Some((name, node))
    }

    pub fn pop(&mut self) -> Option<(Vec<u8>, Node)> {
        let (name, node) = self.head.take()?;
        self.consume(&name, Some(node.attr.ino));
        Some((name, node))
    }

    /// Moves past the entry `name`, so that the listing would resume after it, and no longer counts
    /// it among the subdirectories to prefetch.
    fn consume(&mut self, name: &[u8], ino: Option<InodeNo>) {
        name.clone_into(&mut self.position);
        if self.subdirs.front() == ino.as_ref() {
            self.subdirs.pop_front();
        }
    }

    /// Asks raftd for the next page of entries without waiting, unless that is done or there is
    /// none.
    fn request_page(&mut self, session: &mut Session) -> Outcome {
        if let (Some(after), None) = (&self.next_page, self.request) {
            let op = FsOp::ListTree {
                dir: self.dir,
                after: after.clone(),
                with_data: self.with_data,
            };
            self.request = Some(session.send(op, Vec::new())?);
        }
        Ok(())
    }

    /// Waits for the page with the request `id`, stores its entries and requests the next page.
    /// The inner error means that the rest of the directory is unreadable.
    fn receive_page(&mut self, session: &mut Session, id: ReqId) -> Outcome<Result<(), FsError>> {
        let answer = session.wait(id)?;
        self.next_page = None;
        if let Some(Err(e)) = answer.result {
            return Ok(Err(e));
        }
        self.next_page = TreePage::decode_next(answer.data()).map_err(|_| unexpected_reply())?;
        self.request_page(session)?;
        let mut page: TreePage = snapshot::decode(answer.data()).map_err(|_| unexpected_reply())?;
        // Callers build paths from the names, so an invalid one counts as damage.
        for entry in &mut page.entries {
            if check_name(&entry.name).is_err() {
                entry.file = Err(FsError::Io);
            }
        }
        let files = page.entries.iter().flat_map(|entry| &entry.file);
        self.subdirs = files
            .filter(|f| f.attr.is_dir())
            .map(|f| f.attr.ino)
            .collect();
        self.entries = page.entries.into();
        Ok(Ok(()))
    }

    /// Requests the first page of the next subdirectory, for `take_child`.
    pub fn prefetch_child(&mut self, session: &mut Session) -> Outcome {
        if let (Some(dir), None) = (self.subdirs.front(), &self.child) {
            let child = Box::new(Listing::new(*dir, self.with_data));
            self.child.insert(child).request_page(session)?;
        }
        Ok(())
    }

    /// The listing of the subdirectory that was popped last, if it has been requested.
    pub fn take_child(&mut self, dir: InodeNo) -> Option<Listing> {
        self.child
            .take_if(|child| child.dir == dir)
            .map(|child| *child)
    }

    /// Frees all that was read ahead.  If the listing is continued, that is read again.
    pub fn release(&mut self, session: &mut Session) {
        if self.head.take().is_some() || !self.entries.is_empty() {
            self.next_page = Some(self.position.clone());
        }
        (self.entries, self.subdirs) = Default::default();
        if let Some(id) = self.request.take() {
            session.discard(id);
        }
        if let Some(mut child) = self.child.take() {
            child.release(session);
        }
    }
}
