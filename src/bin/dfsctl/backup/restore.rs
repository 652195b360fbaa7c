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

//! dfsctl snapshot restore: makes a live file or directory equal to one of a snapshot.
//!
//! | module    | job                                                        |
//! | --------- | ---------------------------------------------------------- |
//! | `decide`  | which live files can stay                                  |
//! | `owner`   | which data need not be copied                              |
//! | `steps`   | the walk, whose steps are summed or executed               |
//! | `plan`    | the sum: what the steps allocate, free and destroy         |
//! | `quota`   | the balance of each quota                                  |
//! | `space`   | whether the plan fits, and in which order                  |
//! | `status`  | quotas, locks, nodes that are down, and raftd's margin     |
//! | `notice`  | what the user is told before the first change              |
//! | `execute` | the changes to the live tree                               |
//!
//! A restore that does not fit is refused.  Otherwise it takes a snapshot of its own, and works off
//! the difference between the two with ordinary operations.  Restoring that snapshot therefore
//! undoes it, and after an interruption the next run sees a smaller difference.  raftd holds the
//! source until a restore of the destination has succeeded.

mod decide;
mod execute;
mod notice;
mod owner;
mod plan;
mod quota;
mod space;
mod status;
mod steps;

use super::Target;
use super::diff::{Pair, Step, Walk, quotas};
use super::tree::{Node, Tree};
use crate::client::restrict;
use crate::confirm::advise;
use crate::files::escape;
use crate::files::in_use::{Guard, Pace};
use crate::files::plan::UserPath;
use crate::files::quote::for_shell;
use crate::files::report::{Failure, Outcome};
use crate::files::session::Session;
use common::ctl::snapshot::Utc;
use common::fs::FsError;
use common::getopt::Args;
use common::log_warnx;
use common::msg::FsOp;
use common::snapshot::BackupOp;
use common::transaction::TreePath;
use decide::{Decider, Verdict};
use plan::Plan;
use std::collections::HashMap;
use std::ffi::OsStr;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::{self, BufWriter, Write};
use std::path::Path;
use std::time::{Duration, Instant, SystemTime};

/// If the user takes longer to confirm, the space is checked again.
const CHECK_VALID: Duration = Duration::from_secs(1);

/// The limits of bytes and inodes, by absolute path.
type Quotas = HashMap<Vec<u8>, (u64, u64)>;

/// What to restore, and where.
struct Job {
    snapshot: Tree,
    from: TreePath,
    /// None if `to` is to be removed.
    source: Option<Node>,
    to: TreePath,
}

/// What a tree has on the way to `Job::to`.
struct Place {
    /// The last directory above it that exists, and the number of names in its path.
    parent: Node,
    depth: usize,
    found: Option<Node>,
}

/// Runs dfsctl snapshot restore: plans the changes and checks that they fit, takes a snapshot for
/// undoing them, and then makes the destination equal to the source.  With -n it stops after
/// listing and checking them.
pub fn main(args: Args, target: &Target) -> Outcome {
    let (name, from, to) = match args.operands.as_slice() {
        [name, path] => (name, path, path),
        [name, path, to] if !args.has('d') => (name, path, to),
        _ => return Err(Failure::Usage),
    };
    let from = UserPath::from_os(from)?;
    let typed = UserPath::from_os(to)?;
    restrict("stdio unix sendfd");
    let mut session = target.attach()?;
    let for_writing = target.attach()?;
    let Target::Socket(socket) = target else {
        return Err(Failure::Usage);
    };
    // unix: `status` asks the control socket, until the first change.
    restrict("stdio unix");

    let job = Job::new(&mut session, name, &from, &typed)?;
    if job.source.is_none() && !args.has('d') {
        let text = format!("not found in snapshot {}", job.snapshot.name);
        return Err(Failure::error(text).at(escape(&job.from.0)));
    }
    // A mistake is found before it costs a snapshot.
    let place = job.find_destination(&mut session, &Tree::live())?;
    let mut decider = Decider::default();
    let guard = Guard::new([&job.to], Pace::Gradual, args.has('f'));
    match guard.check(&mut session) {
        Err(Failure::Error(text)) if args.has('n') => advise(text),
        checked => checked?,
    }
    if args.has('n') {
        job.list(&mut session, &mut decider, &place)?;
    }
    let mut plan = job.plan(&mut session, socket, &mut decider, &place)?;
    let mut order = space::check(&mut session, socket, &job, &mut plan)?;
    notice::warn(&job, &place, &plan);
    if args.has('n') {
        return Ok(());
    }
    if !plan.databases.is_empty() && !args.has('f') {
        let text = "a database is in use: nothing has changed: stop its programs, or add -f";
        return Err(Failure::error(text).at(escape(&job.to.0)));
    }
    let checked = Instant::now();
    notice::confirm(&job, &plan)?;
    if checked.elapsed() > CHECK_VALID {
        order = space::check(&mut session, socket, &job, &mut plan)?;
    }
    let mut choices = std::mem::take(&mut plan.choices);
    choices.early = std::mem::take(&mut order.early);
    drop(plan);
    restrict("stdio");
    // The plan and the confirmation may have taken any time.
    guard.check(&mut session)?;

    let before = take_undo_snapshot(&mut session, "restore")?;
    let place = job.find_destination(&mut session, &before)?;
    let undo = job.undo_command(&session, &before, &place, &typed);
    writeln!(io::stdout(), "to undo: {undo}").map_err(stdout_error)?;
    let source = job.snapshot.index;
    let to = job.to.clone();
    set_hold(&mut session, BackupOp::BeginRestore { source, to })
        .map_err(|failure| failure.at(format_args!("{}: hold", job.snapshot.name)))?;
    let how = (decider, choices, order);
    execute::execute(&mut session, for_writing, &job, &before, place, how)
        .map_err(|failure| notice::explain_incomplete(failure, &job, &before))?;
    let to = job.to.clone();
    if set_hold(&mut session, BackupOp::EndRestore { to }).is_err() {
        let name = &job.snapshot.name;
        log_warnx!("dfsctl: {name}: restored, but may still be held: see dfsctl health");
    }
    Ok(())
}

/// Whether `path` is a symbolic link that a restore in place would leave as it is.
fn is_unchanged_link(session: &mut Session, snapshot: &Tree, path: &TreePath) -> Outcome<bool> {
    // Damage matters only where the restore needs the file, and is reported there.
    let mut link = |tree: &Tree| {
        let found = tree.find(session, path).ok().flatten();
        found.filter(|node| node.attr.is_symlink())
    };
    let (Some(live), Some(saved)) = (link(&Tree::live()), link(snapshot)) else {
        return Ok(false);
    };
    let verdict = Decider::default().decide(session, &live, &saved)?;
    Ok(matches!(verdict, Verdict::Keep))
}

/// Sends `BeginRestore` or `EndRestore`.  Between the two, raftd holds the snapshot that an
/// interrupted restore or import would still need.
pub fn set_hold(session: &mut Session, op: BackupOp) -> Outcome {
    let done = session.call(FsOp::Backup(op))?;
    done.map(drop).map_err(Failure::error)
}

fn stdout_error(error: io::Error) -> Failure {
    Failure::error(error).at("stdout")
}

/// The path that consists of the first `count` names of `path`.
fn prefix(path: &TreePath, count: usize) -> TreePath {
    let names = Vec::from_iter(path.names().take(count));
    TreePath([&b"/"[..], &names.join(&b'/')].concat())
}

/// Appends a relative path, which may be empty.
fn join(path: &TreePath, below: &[u8]) -> Vec<u8> {
    match (&path.0[..], below) {
        (path, []) => path.into(),
        (b"/", _) => [b"/", below].concat(),
        (path, _) => [path, b"/", below].concat(),
    }
}

/// The quotas of directories.  That of the entire file system is never restored.
fn quotas_of(session: &mut Session, tree: &Tree) -> Outcome<Quotas> {
    let top = TreePath("/".into());
    let root = tree.get(session, &top)?;
    let all = quotas(session, tree, &root)?.into_iter();
    let all = all.filter(|quota| !quota.path.is_empty());
    Ok(all
        .map(|quota| (join(&top, &quota.path), (quota.bytes, quota.inodes)))
        .collect())
}

impl Job {
    /// Opens the snapshot `name`, and resolves the source and the destination as the user has typed
    /// them.  Fails if one leads through a symbolic link.
    fn new(
        session: &mut Session,
        name: &OsStr,
        typed_from: &UserPath,
        typed_to: &UserPath,
    ) -> Outcome<Job> {
        let from = session.locate(typed_from)?;
        let to = session.locate(typed_to)?;
        let snapshot = Tree::open(session, Some(name))?;
        // `link/` is the link itself if that has changed.  Otherwise it can only mean its files.
        let means_files = typed_from.has_slash() && is_unchanged_link(session, &snapshot, &from)?;
        snapshot
            .refuse_link(session, &from, means_files)
            .map_err(|failure| failure.at(format_args!("snapshot {}", snapshot.name)))?;
        let means_files =
            typed_to.has_slash() && from != to && is_unchanged_link(session, &snapshot, &to)?;
        Tree::live().refuse_link(session, &to, means_files)?;
        let source = snapshot.find(session, &from)?;
        Ok(Job {
            snapshot,
            from,
            source,
            to,
        })
    }

    fn depth(&self) -> usize {
        self.to.names().count()
    }

    /// Finds what `tree` has at the destination, and the deepest existing directory above it.
    /// Fails if the path leads through a file, or if a file from another path would replace a
    /// directory.
    fn find_destination(&self, session: &mut Session, tree: &Tree) -> Outcome<Place> {
        let mut parent = tree.get(session, &prefix(&self.to, 0))?;
        let mut depth = 0;
        while depth + 1 < self.depth() {
            let path = prefix(&self.to, depth + 1);
            match tree.find(session, &path)? {
                Some(node) if node.attr.is_dir() => {
                    parent = node;
                    depth += 1;
                }
                Some(_) => return Err(Failure::error("not a directory").at(escape(&path.0))),
                None => break,
            }
        }
        let found = tree.find(session, &self.to)?;
        // Unlike cp(1), this never restores into `to`, and a user who expects that must not lose it.
        let is_dir = |node: &Option<Node>| node.as_ref().map(|node| node.attr.is_dir());
        if self.from != self.to
            && is_dir(&found) == Some(true)
            && is_dir(&self.source) != Some(true)
        {
            let text = "is a directory: give the full new path of the file";
            return Err(Failure::error(text).at(escape(&self.to.0)));
        }
        Ok(Place {
            parent,
            depth,
            found,
        })
    }

    /// The numbers of names in the paths of the directories above `to` that must be created.
    fn missing_parents(&self, place: &Place) -> std::ops::Range<usize> {
        match self.source {
            Some(_) => place.depth + 1..self.depth(),
            None => 0..0,
        }
    }

    /// The attributes of a missing parent: those in the snapshot, if that has the directory.
    fn parent_model(&self, session: &mut Session, path: &TreePath) -> Node {
        let model = self.snapshot.find(session, path);
        let model = model.ok().flatten().filter(|node| node.attr.is_dir());
        model.unwrap_or_else(|| {
            let mut plain = Node::default();
            plain.attr.mode = 0o755;
            plain.attr.mtime = self.snapshot.time;
            plain
        })
    }

    /// The name under which `node` is prepared before it gets `name`.  It is the same in every run.
    fn temporary_name(&self, name: &[u8], node: &Node) -> Vec<u8> {
        let mut hasher = DefaultHasher::new();
        (self.snapshot.index, node.ino(), name).hash(&mut hasher);
        format!(".dfsd-restore-{:016x}", hasher.finish()).into_bytes()
    }

    /// Sums what the restore would allocate, free and destroy.  It reads the live tree, so that a
    /// refusal leaves no trace.  Programs can make that walk fail by removing files, and then a
    /// temporary snapshot stands in.
    fn plan(
        &self,
        session: &mut Session,
        socket: &Path,
        decider: &mut Decider,
        place: &Place,
    ) -> Outcome<Plan> {
        plan::plan(session, socket, self, place, decider).or_else(|failure| {
            let stable = Tree::open(session, None).map_err(|_| failure)?;
            let place = self.find_destination(session, &stable)?;
            plan::plan(session, socket, self, &place, decider)
        })
    }

    /// The command that undoes this restore from the snapshot `before`.  It names the destination,
    /// or the topmost directory that the restore creates, in the form that the user has `typed`.
    fn undo_command(
        &self,
        session: &Session,
        before: &Tree,
        place: &Place,
        typed: &UserPath,
    ) -> String {
        let top = prefix(&self.to, place.depth + 1);
        // The path in the tree would be misread if it happened to begin with a mount point.
        let as_typed = typed.as_path().ancestors();
        let mut as_typed = as_typed.filter_map(|path| UserPath::from_os(path.as_os_str()).ok());
        let as_typed = as_typed.find(|path| session.tree_path(path) == top);
        let mut path = as_typed.as_ref().map_or(&top.0[..], UserPath::as_bytes);
        let is_link = place.found.as_ref().is_some_and(|it| it.attr.is_symlink());
        while is_link && let Some(shorter) = path.strip_suffix(b"/") {
            path = shorter;
        }
        undo_command(before, path, place.found.is_some())
    }

    /// Prints the names that differ, in the format of snapshot diff.
    fn list(&self, session: &mut Session, decider: &mut Decider, place: &Place) -> Outcome {
        let mut out = BufWriter::new(io::stdout().lock());
        let mut print = |sign, path: &[u8]| writeln!(out, "{sign} {}", escape(path));
        for count in self.missing_parents(place) {
            print('+', &prefix(&self.to, count).0).map_err(stdout_error)?;
        }
        let mut walk = Walk::new(place.found.clone(), self.source.clone(), false);
        while let Some(step) = walk.next(session)? {
            let sign = match step {
                Step::Entry(Pair { new: None, .. }) => '-',
                Step::Entry(Pair { old: None, .. }) => '+',
                Step::Entry(Pair {
                    old: Some(old),
                    new: Some(new),
                }) => match decider.decide(session, &old, &new)? {
                    Verdict::Keep => continue,
                    _ => 'M',
                },
                Step::Leave(_) => continue,
                Step::Unreadable(failure) => return Err(failure),
            };
            print(sign, &join(&self.to, walk.path())).map_err(stdout_error)?;
        }
        out.flush().map_err(stdout_error)
    }
}

/// Takes the snapshot before-COMMAND-TIME, with a further number if that name is in use.  Restoring
/// it undoes the changes that `command` then makes to the live tree.
pub fn take_undo_snapshot(session: &mut Session, command: &str) -> Outcome<Tree> {
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    let stem = format!("before-{command}-{}", Utc(now.as_secs() as i64).compact());
    let mut name = stem.clone();
    let mut number = 1;
    loop {
        match Tree::take(session, &name) {
            Err(failure) if failure == Failure::error(FsError::Exists).at(&name) => number += 1,
            taken => return taken,
        }
        name = format!("{stem}.{number}");
    }
}

/// The command that returns `path` to its state in `before`, for sh(1).
pub fn undo_command(before: &Tree, path: &[u8], existed: bool) -> String {
    // The slash keeps the shell from dropping a final newline.
    let end: &[u8] = if path.ends_with(b"\n") { b"/" } else { b"" };
    let path = for_shell(&[path, end].concat());
    let option = if existed { "" } else { "-d " };
    format!("dfsctl snapshot restore {option}{} {path}", before.name)
}
