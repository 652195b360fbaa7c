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

//! import -i: applies an increment to the tree that equals its base.
//!
//! The archive is first checked and copied to a staged file, which has no name and ends with this
//! process.  Staging its members instead would change the times in the base, and they could not be
//! renamed into a directory with a quota.

use super::archive::Archive;
use super::compression::Decompressor;
use super::extract::extract;
use super::impact::Impact;
use super::input::Input;
use super::owners::Owners;
use super::path::{label, names};
use super::resolver::Resolver;
use super::{origin, quota, text};
use crate::backup::diff::{self, fingerprint};
use crate::backup::format::{Base, Begin, Quota};
use crate::backup::restore::{set_hold, take_undo_snapshot, undo_command};
use crate::backup::tree::Tree;
use crate::backup::writer::{Handle, Writer};
use crate::confirm;
use crate::files::in_use::{Guard, Pace};
use crate::files::plan::UserPath;
use crate::files::report::{Failure, Outcome, Progress};
use crate::files::session::{Session, unexpected_reply};
use common::ctl::CtlQuota;
use common::fs::{Attr, FsError, IO_MAX, InodeNo};
use common::log_warnx;
use common::msg::{FsOp, FsRep};
use common::snapshot::{BackupOp, IMPORT_PREFIX};
use common::transaction::TreePath;

/// An increment that has proved complete.
struct Staged {
    file: Attr,
    size: u64,
    begin: Begin,
    base: Base,
    is_forced: bool,
}

/// Applies the increment on stdin to `path`, which must equal its base.  It first checks the whole
/// archive, the space and the `quotas` of the file system, and takes a snapshot for undoing it.
/// Returns what could not be restored.
pub fn import(
    session: &mut Session,
    writer: &mut Writer,
    path: &UserPath,
    quotas: &[CtlQuota],
    is_forced: bool,
) -> Outcome<Vec<String>> {
    let full = session.locate(path)?;
    let checked = Tree::live().get(session, &full)?.attr;
    if !checked.is_dir() {
        return Err(writer.failure(FsError::NotDir));
    }
    let guard = Guard::new([&full], Pace::Gradual, is_forced);
    guard.check(session)?;
    let (staged, impact) = stage(session, writer, path, checked.ino, is_forced)?;
    let check_base = |session: &mut Session| {
        let top = Tree::live().get(session, &full)?;
        let base = &staged.base;
        let attr = top.attr.clone();
        if attr.ino == checked.ino && fingerprint(session, top)? == base.fingerprint {
            Ok(attr)
        } else {
            Err(Failure::Error(format!(
                "{path}: differs from snapshot {}, the base of this increment",
                base.snapshot
            )))
        }
    };
    let mut top = check_base(session)?;
    // The quota of the top may be the administrator's own, or the global one.
    let has_top = staged.begin.quotas.iter().any(|q| q.path.is_empty());
    for quota in quotas
        .iter()
        .filter(|it| stays_in_force(it, &full, has_top))
    {
        impact.check_quota(quota, staged.file.blocks * 512)?;
    }
    impact.check_space(session)?;
    if let Some(what) = impact.describe_losses() {
        confirm::confirm_loss(&what)?;
        // The answer may have taken any time.
        if confirm::will_ask() {
            top = check_base(session)?;
        }
    }
    // Reading the archive may have taken any time too.
    guard.check(session)?;

    let snapshot = take_undo_snapshot(session, "import")?;
    let old_top = snapshot.get(session, &full)?;
    let mut old_quotas = diff::quotas(session, &snapshot, &old_top)?;
    old_quotas.retain(|quota| has_top || !quota.path.is_empty());
    eprintln!("snapshot {} has the previous state", snapshot.name);
    // After an interruption the hold preserves the snapshot, and makes dfsctl health warn.
    let source = snapshot.index;
    let to = full.clone();
    set_hold(session, BackupOp::BeginRestore { source, to })
        .map_err(|failure| failure.at(format_args!("{}: hold", snapshot.name)))?;
    let omissions = apply(session, writer, &staged, &top, &old_quotas).map_err(|failure| {
        writer.abandon();
        let _ = quota::set(writer, top.ino, &old_quotas);
        Failure::Unknown(format!(
            "{}: applied in part: undo it with: {}",
            text(failure),
            undo_command(&snapshot, path.as_bytes(), true)
        ))
    })?;
    if set_hold(session, BackupOp::EndRestore { to: full }).is_err() {
        let name = &snapshot.name;
        log_warnx!("dfsctl: {path}: imported, but {name} may still be held: see dfsctl health");
    }
    Ok(omissions)
}

/// Whether `quota` limits the directory `top` during the import: it is set above `top`, or on `top`
/// itself unless the archive replaces that one (`has_top`).
fn stays_in_force(quota: &CtlQuota, top: &TreePath, has_top: bool) -> bool {
    let dir = TreePath(quota.path.clone().into());
    let mut names = top.names();
    let is_above = dir.names().all(|name| names.next() == Some(name));
    is_above && !(has_top && names.next().is_none())
}

fn call(writer: &mut Writer, op: FsOp) -> Outcome<FsRep> {
    writer.call(op)?.map_err(|e| writer.failure(e))
}

/// Decompresses stdin into a staged file, and checks all of it meanwhile.
fn stage(
    session: &mut Session,
    writer: &mut Writer,
    path: &UserPath,
    top: InodeNo,
    is_forced: bool,
) -> Outcome<(Staged, Impact)> {
    // In the root, it counts against no directory's quota.
    let place = TreePath(format!("/{IMPORT_PREFIX}").into());
    let FsRep::Attr(Attr { ino, .. }) = call(writer, FsOp::Stage { path: place })? else {
        return Err(unexpected_reply());
    };
    let handle = Handle::from(ino);
    let mut size = 0;
    let mut stdin = Decompressor::open(Box::new(std::io::stdin()))?;
    let copy = |buffer: &mut Vec<u8>| {
        let start = buffer.len();
        let len = stdin.read(buffer)?;
        writer.write(&handle, size, buffer.get(start..).unwrap_or_default())?;
        size += len as u64;
        Ok(len)
    };
    let input = Input::new(Box::new(copy), Progress::new(path, None));
    let mut archive = Archive::open(input, is_forced, Owners::default())?;
    let (begin, base) = archive.base().map(|it| (it.0.clone(), it.1.clone()))?;
    if !is_forced {
        origin::check(session, top, &begin).map_err(|failure| failure.at(path))?;
    }
    let impact = Impact::of(&mut archive, session, top, path.to_string())?;
    drop(archive);
    writer.flush()?;
    let FsRep::Attr(file) = call(writer, FsOp::Getattr { ino })? else {
        return Err(unexpected_reply());
    };
    let staged = Staged {
        file,
        size,
        begin,
        base,
        is_forced,
    };
    Ok((staged, impact))
}

/// Applies the staged copy of the increment to the directory `top`: lifts `old_quotas`, removes
/// paths, creates the members and sets the archive's quotas.  Returns what could not be restored.
fn apply(
    session: &mut Session,
    writer: &mut Writer,
    staged: &Staged,
    top: &Attr,
    old_quotas: &[Quota],
) -> Outcome<Vec<String>> {
    // Replaced files are freed too late for a tree that is close to its quota.
    let lift = |quota: &Quota| Quota {
        path: quota.path.clone(),
        bytes: 0,
        inodes: 0,
    };
    quota::set(
        writer,
        top.ino,
        &Vec::from_iter(old_quotas.iter().map(lift)),
    )?;

    let mut offset = 0;
    let read = |buffer: &mut Vec<u8>| {
        let len = (staged.size - offset).min(IO_MAX as u64);
        let ino = staged.file.ino;
        let size = len as u32;
        let end = buffer.len() + len as usize;
        let id = session.send(FsOp::Read { ino, offset, size }, Vec::new())?;
        let answer = session.wait(id)?;
        answer.reply()?;
        buffer.extend_from_slice(answer.data());
        // The file lacks the zeros at the end of the archive.
        buffer.resize(end, 0);
        offset += len;
        Ok(len as usize)
    };
    let progress = Progress::new(writer.label(), Some(staged.size));
    let input = Input::new(Box::new(read), progress);
    let mut archive = Archive::open(input, staged.is_forced, Owners::default())?;
    let mut paths = Resolver::new(writer, top.ino.into(), Some(top));
    archive.removals(|path| {
        paths.trim()?;
        paths.writer.set_label(label(path));
        paths.remove(&names(path)?)
    })?;
    paths.commit()?;
    extract(&mut archive, &mut paths)?;
    let mut omissions = archive.omissions();
    omissions.extend(origin::record(writer, top.ino, &staged.begin));
    omissions.extend(quota::set(writer, top.ino, &staged.begin.quotas)?);
    writer.publish().map(|()| omissions)
}
