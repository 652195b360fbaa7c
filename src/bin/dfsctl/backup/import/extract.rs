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

//! Creates the members of an archive below a directory.  They may come in any order, and a later
//! one replaces an earlier one of the same name.

use super::archive::Archive;
use super::member::{Content, Member};
use super::path::{label, names};
use super::resolver::{Entry, IS_DIRECTORY, NOT_EARLIER, Resolver, Type};
use crate::backup::writer::{Handle, Kind, Metadata};
use crate::files::report::Outcome;
use common::snapshot::IMPORT_PREFIX;
use std::rc::Rc;

#[derive(Default)]
pub struct Extracted {
    /// The metadata of the top directory, if the archive has it.
    pub top: Option<Metadata>,
    members: u64,
}

/// Creates all members of `archive` below the top directory of `paths`.  Returns when everything is
/// committed and the archive has proved complete.
pub fn extract(archive: &mut Archive<'_>, paths: &mut Resolver<'_>) -> Outcome<Extracted> {
    let mut extracted = Extracted::default();
    while let Some(member) = archive.next()? {
        extracted.members += 1;
        paths.trim()?;
        add(archive, paths, &member, &mut extracted)?;
    }
    paths.commit().map(|()| extracted)
}

/// Creates one member, with any missing directories above it.  An existing directory is kept if the
/// member is one too; any other file of that name is replaced.
fn add(
    archive: &mut Archive<'_>,
    paths: &mut Resolver<'_>,
    member: &Member,
    extracted: &mut Extracted,
) -> Outcome {
    let names = names(&member.path)?;
    let label = label(&member.path);
    let Some((name, parents)) = names.split_last() else {
        extracted.top = Some(member.metadata.clone());
        let top = paths.directory(&[])?;
        paths.defer_metadata(&top, member.metadata.clone(), &label);
        return Ok(());
    };
    paths.writer.set_label(&label);
    let mut dir = paths.directory(parents)?;
    let is_dir = member.content == Content::New(Kind::Dir);
    // Steps on different inodes are not ordered.
    if !is_dir && paths.is_cached(&dir, name) {
        paths.writer.flush()?;
    }
    let mut old = paths.find(&dir, name)?;
    // A rename cannot put a directory in the place of a file, nor the reverse.
    if old
        .take_if(|old| (old.kind == Type::Dir) != is_dir)
        .is_some()
    {
        paths.commit()?;
        paths.remove(&names)?;
        paths.commit()?;
        dir = paths.directory(parents)?;
    }
    if is_dir {
        let entry = old.map_or_else(|| paths.create_directory(&dir, name), Ok)?;
        paths.defer_metadata(&entry, member.metadata.clone(), &label);
        return Ok(());
    }
    // The old file may have readers or other names, so it is replaced, not changed.
    let temporary = || {
        format!(
            "{IMPORT_PREFIX}{}.{}",
            std::process::id(),
            extracted.members
        )
    };
    let temporary = old.as_ref().map(|_| temporary());
    let first_name = temporary.as_ref().map_or(*name, String::as_bytes);
    let (handle, kind) = match &member.content {
        Content::New(kind) => create(archive, paths, member, kind, (&dir.handle, first_name))?,
        Content::Link(target) => {
            let file = link_target(paths, target, &label)?;
            if let Some(old) = &old
                && paths.writer.resolve(&old.handle)? == paths.writer.resolve(&file.handle)?
            {
                return Ok(());
            }
            paths.writer.link(&file.handle, &dir.handle, first_name)?;
            (file.handle.clone(), file.kind)
        }
    };
    if old.is_some() {
        let from = (&dir.handle, first_name);
        let to = (&dir.handle, *name);
        paths.writer.rename(&handle, from, to, true)?;
    }
    paths.record(&dir, name, handle, kind);
    Ok(())
}

/// Creates the member as `name` in `dir`, with its data and metadata.
fn create(
    archive: &mut Archive<'_>,
    paths: &mut Resolver<'_>,
    member: &Member,
    kind: &Kind,
    (dir, name): (&Handle, &[u8]),
) -> Outcome<(Handle, Type)> {
    let handle = paths.writer.create(dir, name, kind.clone())?;
    let size = (*kind == Kind::File).then_some(member.size);
    if size.is_some() {
        while let Some((offset, data)) = archive.data()? {
            paths.writer.write(&handle, offset, data)?;
        }
    }
    paths.writer.set_metadata(&handle, &member.metadata, size)?;
    Ok((handle, Type::of(kind)))
}

/// Finds the existing file `target` for the hard link `link`, and labels later failures with both.
fn link_target(paths: &mut Resolver<'_>, target: &[u8], link: &str) -> Outcome<Rc<Entry>> {
    let label = format!("{link}: hard link to {}", label(target));
    paths.writer.set_label(label);
    match paths.resolve(&names(target)?)? {
        Some(file) if file.kind == Type::Dir => Err(paths.writer.failure(IS_DIRECTORY)),
        Some(file) => Ok(file),
        None => Err(paths.writer.failure(NOT_EARLIER)),
    }
}
