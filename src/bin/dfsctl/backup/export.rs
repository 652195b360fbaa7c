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

//! dfsctl export: writes a snapshot, or its difference from another one, as an archive.
//!
//! An export needs up to 64 MiB of memory, plus the paths of the files with hard links.

use super::archive::{Archive, Body};
use super::diff::{self, Change, Pair, Step, Walk};
use super::format::{self, BEGIN, BEGIN_MAX, Base, Begin, Fingerprint, LOST, REMOVED, S_IFSOCK};
use super::tree::{self, Node, Tree};
use super::{Target, offline, status};
use crate::client::restrict;
use crate::files::escape;
use crate::files::plan::UserPath;
use crate::files::reader::Reader;
use crate::files::report::{Failure, Outcome, Progress};
use crate::files::session::Session;
use crate::output::show_progress;
use common::getopt::Args;
use common::log_warnx;
use common::sys::file::{Stdout, enlarge_pipe};
use common::transaction::TreePath;
use std::collections::{HashMap, HashSet, VecDeque};
use std::ffi::OsString;
use std::io::{self, IsTerminal};

/// The walk runs ahead of the output by this many members, or this many bytes of memory.
const QUEUE_MEMBERS: usize = 256;
const QUEUE_BYTES: usize = 4 << 20;
/// With the default size of a pipe, dfsctl and its reader mostly wait for each other.
const PIPE_BYTES: i32 = 256 << 10;
/// The size at which the list of losses is written out as a member, in bytes.
const LOST_MAX: usize = 1 << 20;
/// The bytes of an overlong path that the list of losses shows.
const PATH_SHOWN: usize = 512;
/// The longest run of zeros between two updates of the progress line, in bytes.
const ZEROS_MAX: u64 = 1 << 20;

#[derive(Default)]
struct Options {
    keeps_going: bool,
    is_sparse: bool,
    snapshot: Option<OsString>,
    base: Option<OsString>,
}

/// The exported path in the snapshot, and in the base of an increment.
struct Source {
    new: Node,
    old: Option<Node>,
    /// The last component of the path, which names the only member if it is not a directory.
    name: Vec<u8>,
}

/// What must be known about an increment before its first member is written.
#[derive(Default)]
struct Survey {
    base: Fingerprint,
    /// The size of the list of removed paths, in bytes.
    removed_size: u64,
    /// The inodes with several names, of which one is added or modified.
    changed_links: HashSet<u64>,
}

/// A member that is yet to be written.
struct Member {
    name: Vec<u8>,
    node: Node,
    /// The earlier member of which this one is a hard link.
    first: Option<Vec<u8>>,
    reader: Option<Reader>,
    /// The bytes of memory that it takes once its first reads are answered.
    weight: usize,
}

struct Export<'a> {
    session: &'a mut Session,
    options: &'a Options,
    source: &'a Source,
    archive: Archive,
    progress: Progress,
    changed_links: HashSet<u64>,
    /// For each inode with names still to come: its first member, and the number of those names.
    links: HashMap<u64, (Box<[u8]>, u32)>,
    /// The unchanged directories above the current entry that are not yet in the increment, each
    /// with the length of its path.
    parents: Vec<(usize, Node)>,
    queue: VecDeque<Member>,
    /// The sum of the weights in `queue`.
    weight: usize,
    /// The lines that are not yet in a `lost` member.
    lost_lines: String,
    lost_members: u64,
    losses: u64,
}

/// Runs dfsctl export: writes a path of a snapshot to stdout as an archive, or with -i only its
/// difference from a base snapshot.  Without -f it takes a temporary snapshot.
pub fn main(args: Args, target: &Target) -> Outcome {
    let (options, path) = parse(args)?;
    let out = Stdout::open().map_err(|e| Failure::error(e).at("stdout"))?;
    if io::stdout().is_terminal() {
        return Err(Failure::error(
            "stdout: is a terminal: redirect the archive",
        ));
    }
    enlarge_pipe(io::stdout(), PIPE_BYTES);
    common::sys::memory::keep_buffers();
    let is_for_snapshot = options.snapshot.is_some() || options.base.is_some();
    let session = &mut match target {
        Target::Directory(dir) => offline::open(dir, options.keeps_going, is_for_snapshot)?,
        Target::Socket(_) => target.attach()?,
    };
    // unix: the status of the node, if a snapshot cannot be opened.
    restrict("stdio unix");
    let top = session
        .locate(&path)
        .map_err(|f| status::explain(f, target))?;
    // The base comes first, so that a mistake in its name takes no snapshot.
    let base = options.base.as_deref();
    let mut open = |name| Tree::open(session, name).map_err(|f| status::explain(f, target));
    let base = base.map(|name| open(Some(name))).transpose()?;
    let tree = open(options.snapshot.as_deref())?;
    restrict("stdio");
    tree.refuse_link(session, &top, path.has_slash())?;
    let source = Source::find(session, &tree, base.as_ref(), &top)?;
    let own_directory = source.own_directory(session)?;
    let survey = source.survey(session)?;
    let begin = Begin {
        cluster: tree.cluster.clone(),
        // A snapshot from before the identity keeps giving the same archive.
        id: tree
            .identity
            .filter(|it| it.index <= tree.index)
            .map(|it| it.id),
        origin: tree::origin(session, source.new.attr.ino)?,
        snapshot: tree.name.clone(),
        index: tree.index,
        path: top.0,
        base: base.map(|base| Base {
            snapshot: base.name,
            fingerprint: survey.base,
        }),
        quotas: Vec::new(),
    };
    let mut export = Export {
        session,
        options: &options,
        source: &source,
        archive: Archive::new(out, own_directory, tree.time),
        progress: Progress::new(&path, None),
        changed_links: survey.changed_links,
        links: HashMap::new(),
        parents: Vec::new(),
        queue: VecDeque::new(),
        weight: 0,
        lost_lines: String::new(),
        lost_members: 0,
        losses: 0,
    };
    let written = export.run(&tree, begin, survey.removed_size);
    // After a failure, which the missing end member marks, the members so far may still be of use.
    written.and(export.archive.close())?;
    match export.losses {
        0 => Ok(()),
        count => Err(Failure::Condition(format!(
            "archive is complete except for the losses listed: {count}"
        ))),
    }
}

fn parse(args: Args) -> Outcome<(Options, UserPath)> {
    let mut options = Options::default();
    for (option, value) in args.options {
        match option {
            'f' if options.snapshot.is_none() => options.snapshot = Some(value),
            'i' if options.base.is_none() => options.base = Some(value),
            'k' => options.keeps_going = true,
            'S' => options.is_sparse = true,
            _ => return Err(Failure::Usage),
        }
    }
    match args.operands.as_slice() {
        [] => Ok((options, UserPath::parse("/")?)),
        [path] => Ok((options, UserPath::from_os(path)?)),
        _ => Err(Failure::Usage),
    }
}

impl Source {
    /// Looks up the exported path in the snapshot `tree`, and for an increment also in `base`,
    /// where it must have the same file type.
    fn find(
        session: &mut Session,
        tree: &Tree,
        base: Option<&Tree>,
        path: &TreePath,
    ) -> Outcome<Source> {
        let new = tree.get(session, path)?;
        let in_base = |base: &Tree| match base.find(session, path)? {
            Some(old) if old.kind() == new.kind() => Ok(old),
            _ => Err(Failure::error(format!(
                "{}: not in snapshot {}, or of another type there: make a full export",
                escape(&path.0),
                base.name
            ))),
        };
        let old = base.map(in_base).transpose()?;
        let name = path.names().last().unwrap_or_default().into();
        Ok(Source { new, old, name })
    }

    /// A name for the directory of dfsd's own members that the tree and its base do not use.
    fn own_directory(&self, session: &mut Session) -> Outcome<String> {
        let mut number = 0;
        loop {
            let name = format::own_directory_name(number);
            let mut is_used = !self.new.attr.is_dir() && self.name == name.as_bytes();
            let tops = self.old.iter().chain([&self.new]);
            for top in tops.filter(|top| top.attr.is_dir()) {
                // A damaged entry is not exported.  The walk reports it, or a failed session.
                let found = tree::lookup(session, top.attr.ino, name.as_bytes());
                is_used |= matches!(found, Ok(Some(_)));
            }
            if !is_used {
                return Ok(name);
            }
            number += 1;
        }
    }

    /// Starts a walk of the exported tree, together with the base of an increment.  `with_data`
    /// fetches small files with their directory listings.
    fn walk(&self, with_data: bool) -> Walk {
        Walk::new(self.old.clone(), Some(self.new.clone()), with_data)
    }

    /// The path of the last step of `walk` within the archive.
    fn path<'a>(&'a self, walk: &'a Walk) -> &'a [u8] {
        if self.new.attr.is_dir() {
            walk.path()
        } else {
            &self.name
        }
    }

    /// For an increment, walks both trees to learn what the archive must state in advance.  An
    /// unreadable directory is an error even with -k, because the fingerprint or the list of
    /// removed paths would be wrong.
    fn survey(&self, session: &mut Session) -> Outcome<Survey> {
        let mut survey = Survey::default();
        let mut walk = self.walk(false);
        if self.old.is_none() {
            return Ok(survey);
        }
        // The number of removed directories that the walk is in.
        let mut removed_depth = 0;
        while let Some(step) = walk.next(session)? {
            let pair = match step {
                Step::Entry(pair) => pair,
                Step::Leave(pair) => {
                    removed_depth -= usize::from(pair.new.is_none());
                    continue;
                }
                Step::Unreadable(failure) => return Err(failure),
            };
            let path = self.path(&walk);
            if check_path(path, pair.is_dir()).is_err() {
                walk.skip();
                continue;
            }
            if let Some(old) = &pair.old {
                survey.base.add(path, &old.attr, &old.target, &old.xattrs);
            }
            if is_listed_as_removed(&pair) {
                if removed_depth == 0 {
                    survey.removed_size += removed_record(path).len() as u64;
                }
                removed_depth += usize::from(pair.is_dir());
            }
            let is_changed = |new: &&Node| has_links(new) && pair.change() != Change::Unchanged;
            let changed = pair.new.as_ref().filter(is_changed);
            survey.changed_links.extend(changed.map(Node::ino));
        }
        Ok(survey)
    }
}

fn has_links(node: &Node) -> bool {
    node.attr.nlink > 1 && !node.attr.is_dir()
}

/// Whether an increment must remove this entry: only the base has it, and it is not a socket, which
/// no archive contains.
fn is_listed_as_removed(pair: &Pair) -> bool {
    pair.new.is_none() && pair.old.as_ref().is_some_and(|old| old.kind() != S_IFSOCK)
}

/// Encodes `path` for an increment's list of removed paths.
fn removed_record(path: &[u8]) -> Vec<u8> {
    [b"./", path, b"\0"].concat()
}

fn member_name(path: &[u8], is_dir: bool) -> Vec<u8> {
    let slash = if is_dir && !path.is_empty() { "/" } else { "" };
    [b"./", path, slash.as_bytes()].concat()
}

/// Fails if import would refuse the path.  The archive then ignores it, with all that is below it.
fn check_path(path: &[u8], is_dir: bool) -> Outcome {
    format::check_path(&member_name(path, is_dir))
}

fn warn(text: &str) {
    show_progress("");
    log_warnx!("dfsctl: {text}");
}

impl Export<'_> {
    /// Writes the whole archive: its description `begin`, an increment's `removed_size` bytes of
    /// removed paths, the files, the list of losses and the end member.
    fn run(&mut self, tree: &Tree, mut begin: Begin, removed_size: u64) -> Outcome {
        if self.session.has_losses {
            self.record_loss("data directory: see the other messages of the export");
        }
        match diff::quotas(self.session, tree, &self.source.new) {
            Ok(quotas) => begin.quotas = quotas,
            Err(Failure::Error(text)) if self.options.keeps_going => self.record_loss(&text),
            Err(failure) => return Err(failure),
        }
        begin.quotas.retain(|q| check_path(&q.path, true).is_ok());
        let begin = begin.encode();
        if begin.len() > BEGIN_MAX {
            return Err(Failure::error("too many quotas: export a smaller tree"));
        }
        self.archive.add_own(BEGIN, &begin)?;
        if self.source.old.is_some() {
            self.write_removed(removed_size)?;
        }
        let mut walk = self.source.walk(self.source.old.is_none());
        while let Some(step) = walk.next(self.session)? {
            self.select(&mut walk, step)?;
            if self.lost_lines.len() >= LOST_MAX {
                self.write_lost()?;
            }
        }
        self.drain(0, 0)?;
        self.write_lost()?;
        self.archive.finish(self.losses)
    }

    /// Writes an increment's list of removed paths, whose `size` in bytes `survey` has found.  It
    /// walks the trees again, because the list may not fit into memory.
    fn write_removed(&mut self, size: u64) -> Outcome {
        self.archive.begin_own(REMOVED, size)?;
        let mut walk = self.source.walk(false);
        let end = self.archive.bytes() + size;
        while self.archive.bytes() < end {
            match walk.next(self.session)? {
                Some(Step::Entry(pair)) if check_path(walk.path(), pair.is_dir()).is_err() => {
                    walk.skip();
                }
                Some(Step::Entry(pair)) if pair.old.is_some() && pair.new.is_some() => {}
                Some(Step::Entry(pair)) => {
                    if is_listed_as_removed(&pair) {
                        self.archive.write(&removed_record(walk.path()))?;
                    }
                    walk.skip();
                }
                Some(Step::Leave(_)) => {}
                Some(Step::Unreadable(failure)) => return Err(failure),
                None => break,
            }
        }
        if self.archive.bytes() == end {
            Ok(())
        } else {
            Err(Failure::error("snapshot has changed between two reads"))
        }
    }

    /// Decides whether the entry at this step of the walk belongs in the archive, and queues it if
    /// so.  An unchanged directory is held back until something below it turns out to have changed.
    fn select(&mut self, walk: &mut Walk, step: Step) -> Outcome {
        let path = self.source.path(walk);
        let (change, new) = match step {
            Step::Entry(pair) => match check_path(path, pair.is_dir()) {
                Ok(()) => (pair.change(), pair.new),
                Err(Failure::Error(why)) => {
                    if pair.new.is_some() {
                        let start = escape(path.get(..PATH_SHOWN).unwrap_or(path));
                        self.record_loss(&format!("./{start}...: not exported: {why}"));
                    }
                    walk.skip();
                    return Ok(());
                }
                Err(failure) => return Err(failure),
            },
            Step::Leave(_) => {
                self.parents.pop();
                return Ok(());
            }
            // With -k, only a full export skips an unreadable entry; an increment still fails.
            Step::Unreadable(Failure::Error(text))
                if self.options.keeps_going && self.source.old.is_none() =>
            {
                self.record_loss(&text);
                return Ok(());
            }
            Step::Unreadable(failure) => return Err(failure),
        };
        let Some(node) = new else {
            self.queue_parents(path)?;
            walk.skip();
            return Ok(());
        };
        if node.is_uncertain {
            let name = escape(&member_name(path, false));
            self.record_loss(&format!("{name}: last change is not known to be committed"));
        }
        let is_needed = change != Change::Unchanged
            || path.is_empty()
            || self.changed_links.contains(&node.ino());
        if !is_needed {
            if node.attr.is_dir() {
                self.parents.push((path.len(), node));
            }
        } else if node.kind() == S_IFSOCK {
            warn(&format!("./{}: socket not exported", escape(path)));
        } else {
            self.queue_parents(path)?;
            self.queue_member(path, node)?;
        }
        Ok(())
    }

    /// Queues the directories above `path` that are not yet in the increment.  Applying a change
    /// alters their modification times, which their members then set back.
    fn queue_parents(&mut self, path: &[u8]) -> Outcome {
        for (len, node) in std::mem::take(&mut self.parents) {
            self.queue_member(path.get(..len).unwrap_or(path), node)?;
        }
        Ok(())
    }

    /// Queues a file for the archive and requests its first data, so that raftd reads ahead of the
    /// output.  It then writes the queued members that are ready, or more if the queue is full.
    fn queue_member(&mut self, path: &[u8], mut node: Node) -> Outcome {
        let name = member_name(path, node.attr.is_dir());
        let first = self.first_link(&name, &node);
        let data = node.data.take();
        let mut reader = None;
        let xattrs = node.xattrs.iter().map(|x| x.0.len() + x.1.len());
        let mut weight = name.len() + first.as_ref().map_or(0, Vec::len) + xattrs.sum::<usize>();
        if node.attr.is_file() && first.is_none() {
            let opened = Reader::new(self.session, &node.attr, data);
            let reader = reader.insert(opened.map_err(|f| f.at(escape(&name)))?);
            reader.prefetch(self.session)?;
            weight += reader.weight();
        }
        self.weight += weight;
        self.queue.push_back(Member {
            name,
            node,
            first,
            reader,
            weight,
        });
        // Emptying half of the queue lets the reads of many files share one system call.
        if self.queue.len() >= QUEUE_MEMBERS || self.weight >= QUEUE_BYTES {
            self.drain(QUEUE_MEMBERS / 2, QUEUE_BYTES / 2)
        } else {
            self.drain(QUEUE_MEMBERS, QUEUE_BYTES)
        }
    }

    /// Returns the name of the earlier member for the same inode, to which this one becomes a hard
    /// link.  If there is none, it remembers `name` for the inode's other names.
    fn first_link(&mut self, name: &[u8], node: &Node) -> Option<Vec<u8>> {
        if !has_links(node) {
            return None;
        }
        let Some((first, left)) = self.links.get_mut(&node.ino()) else {
            let names = (name.into(), node.attr.nlink - 1);
            self.links.insert(node.ino(), names);
            return None;
        };
        let first = first.to_vec();
        *left -= 1;
        if *left == 0 {
            self.links.remove(&node.ino());
        }
        Some(first)
    }

    /// Writes members until the queue is within these limits, and then those that need no more
    /// reads, so that writing overlaps with raftd's work on the next page.
    fn drain(&mut self, members: usize, weight: usize) -> Outcome {
        let is_complete = |member: &Member| member.reader.as_ref().is_none_or(Reader::is_complete);
        while self.queue.len() > members
            || self.weight > weight
            || self.queue.front().is_some_and(is_complete)
        {
            let Some(member) = self.queue.pop_front() else {
                break;
            };
            self.weight -= member.weight;
            let name = &member.name;
            let node = &member.node;
            match (&member.first, member.reader) {
                (Some(first), _) => self.archive.begin(name, node, Body::Link(first))?,
                (None, None) => self.archive.begin(name, node, Body::Whole)?,
                (None, Some(reader)) => self.write_file(name, node, reader)?,
            }
            self.progress.update(self.archive.bytes());
        }
        Ok(())
    }

    /// Writes a regular file to the archive.  Its holes are left out with -S, and otherwise written
    /// as zeros.  With -k, unreadable blocks become zeros and are recorded as losses.
    fn write_file(&mut self, name: &[u8], node: &Node, mut reader: Reader) -> Outcome {
        let whole = 0..node.attr.size;
        let has_holes = reader.ranges().first() != Some(&whole) && !whole.is_empty();
        let is_sparse = self.options.is_sparse && has_holes;
        let body = if is_sparse {
            Body::Sparse(reader.ranges())
        } else {
            Body::Whole
        };
        self.archive.begin(name, node, body)?;
        if self.options.keeps_going {
            reader.keep_going();
        }
        let mut done = 0;
        let failed = |failure: Failure| failure.at(escape(name));
        while let Some((offset, data)) = reader.next(self.session).map_err(failed)? {
            if !is_sparse {
                self.write_hole(offset - done)?;
            }
            self.archive.write(data)?;
            self.progress.update(self.archive.bytes());
            done = offset + data.len() as u64;
        }
        if !is_sparse {
            self.write_hole(whole.end - done)?;
        }
        for lost in reader.lost() {
            let name = escape(name);
            let first = lost.start;
            let last = lost.end - 1;
            let what = "unreadable: exported as zeros";
            self.record_loss(&format!("{name}: bytes {first} to {last} {what}"));
        }
        Ok(())
    }

    /// Writes `len` zeros, in parts so that the progress line keeps moving.
    fn write_hole(&mut self, mut len: u64) -> Outcome {
        while len > 0 {
            self.archive.write_zeros(len.min(ZEROS_MAX))?;
            self.progress.update(self.archive.bytes());
            len = len.saturating_sub(ZEROS_MAX);
        }
        Ok(())
    }

    /// Warns that something could not be exported intact, and adds `line` to the archive's list of
    /// losses.
    fn record_loss(&mut self, line: &str) {
        warn(line);
        self.losses += 1;
        self.lost_lines += line;
        self.lost_lines.push('\n');
    }

    /// Writes the losses recorded since the last call as a member: `lost`, then `lost.1` and so on.
    fn write_lost(&mut self) -> Outcome {
        if self.lost_lines.is_empty() {
            return Ok(());
        }
        let mut name = LOST.to_vec();
        if self.lost_members > 0 {
            name.extend(format!(".{}", self.lost_members).bytes());
        }
        self.lost_members += 1;
        let lines = std::mem::take(&mut self.lost_lines);
        self.archive.add_own(&name, lines.as_bytes())
    }
}
