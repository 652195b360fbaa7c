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

//! Imports a full archive: builds the tree in a staging directory, and renames it once the archive
//! has proved complete.

use super::archive::Archive;
use super::extract::{Extracted, extract};
use super::input::refused;
use super::resolver::Resolver;
use super::staging::{self, Staging};
use super::{origin, quota};
use crate::backup::writer::{Entries, Handle, Writer};
use crate::files::in_use::{Guard, Pace};
use crate::files::plan::UserPath;
use crate::files::report::{Failure, Outcome};
use crate::files::session::Session;
use common::fs::{FsError, InodeNo, check_name};
use common::log_warnx;
use common::transaction::TreePath;

/// Imports a full archive to `path`, which must be new or the empty root.  The tree is built in a
/// staging directory, and moved into place once the archive has proved complete.  Returns what
/// could not be restored.
pub fn import(
    session: &mut Session,
    writer: &mut Writer,
    path: &UserPath,
    mut archive: Archive<'_>,
    is_forced: bool,
) -> Outcome<Vec<String>> {
    if archive.is_increment() {
        return Err(refused("is an increment: apply it with import -i"));
    }
    let full = session.locate(path)?;
    // The root has no name, and is its own parent.
    let name = full.names().last().unwrap_or_default();
    let parent = full.0.strip_suffix(name).unwrap_or_default();
    let parent = session.stat(&TreePath(parent.into()));
    let parent = parent.map_err(|failure| failure.at(path))?.ino;
    let staging_name = staging::name_for(name);
    check_vacant(writer, parent, name, &staging_name)?;
    Guard::new([&full], Pace::Atomic, is_forced).check(session)?;

    let staging = Staging::open(writer, parent, staging_name)?;
    let built = build(writer, &staging, &mut archive, name);
    let begin = archive.begin.take().unwrap_or_default();
    let mut omissions = archive.omissions();
    if built.is_ok() {
        archive.finish();
    } else {
        // This erases the progress line.
        drop(archive);
        writer.abandon();
    }
    writer.set_label(path);
    let of_root = built.as_ref().ok().filter(|_| name.is_empty());
    let closed = staging.close(writer, of_root.and_then(|(_, it)| it.top.as_ref()));
    let left = || format!("{} is left in its directory", staging.name);
    let (top, _) = built.inspect_err(|_| {
        if closed.is_err() {
            log_warnx!(
                "dfsctl: {path}: {}: the next import to it removes that",
                left()
            );
        }
    })?;
    omissions.extend(closed.is_err().then(left));
    omissions.extend(origin::record(writer, top, &begin));
    let refused = quota::set(writer, top, &begin.quotas);
    omissions.extend(
        refused.unwrap_or_else(|f| vec![format!("quotas are not set: {}", super::text(f))]),
    );
    Ok(omissions)
}

/// Fails if the destination exists or, for the root, has other entries than the staging directory.
fn check_vacant(writer: &mut Writer, parent: InodeNo, name: &[u8], staging: &str) -> Outcome {
    if !name.is_empty() {
        check_name(name).map_err(|e| writer.failure(e))?;
        return match writer.lookup(&parent.into(), name)? {
            Some(_) => Err(writer.failure("exists: import to a new path")),
            None => Ok(()),
        };
    }
    let mut entries = Entries::of(parent);
    while let Some(entry) = entries.next(writer)? {
        if entry.name != staging.as_bytes() {
            return Err(writer.failure(format_args!("{}: import to a new path", FsError::NotEmpty)));
        }
    }
    Ok(())
}

/// Extracts the archive and moves the tree to its place.  Returns its top directory there.
fn build(
    writer: &mut Writer,
    staging: &Staging,
    archive: &mut Archive<'_>,
    name: &[u8],
) -> Outcome<(InodeNo, Extracted)> {
    let label = writer.label();
    let tree: Handle = staging.create_tree(writer)?;
    let extracted = extract(archive, &mut Resolver::new(writer, tree.clone(), None))?;
    writer.set_label(label);
    if !name.is_empty() {
        staging.move_tree(writer, name)?;
        return Ok((writer.resolve(&tree)?, extracted));
    }
    check_vacant(writer, InodeNo::ROOT, name, &staging.name)?;
    let moved = staging.move_entries(writer, &tree).map_err(super::text);
    // The root may have files of other programs by now, so it must not be emptied.
    moved.map_err(|text| Failure::Unknown(text + ": imported in part: import to a new path"))?;
    Ok((InodeNo::ROOT, extracted))
}
