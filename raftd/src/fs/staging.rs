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

//! Lists the staging directories of dfsctl import, so that dfsctl health needs no search.
//!
//! An import locks its staging directory, and then creates a directory of the same name in it.  That
//! mkdir adds it to the list, so a listed directory without a lock is from an interrupted import.

use super::execution::Execution;
use super::inode::{self, Contents};
use super::{dirent, lock, member};
use crate::meta::schema::STAGING;
use crate::meta::{MetaResult, View};
use common::fs::InodeNo;
use common::snapshot::IMPORT_PREFIX;

/// The cluster version that has the list.
const SINCE: u16 = 17;
/// The most directories in the list.  The oldest is forgotten first.
const LISTED_MAX: usize = 64;

/// Whether `dir` is a directory owned by root, and has this name.
fn is_staging(v: &View<'_>, dir: InodeNo, name: &[u8]) -> MetaResult<bool> {
    match inode::get(v, dir)?.map(|inode| (inode.uid, inode.contents)) {
        Some((0, Contents::Directory { parent, .. })) => dirent::is_named(v, parent, name, dir),
        _ => Ok(false),
    }
}

/// The listed directories that still have their names.
fn list(v: &View<'_>) -> MetaResult<Vec<(InodeNo, Vec<u8>)>> {
    let listed: Option<Vec<(InodeNo, Vec<u8>)>> = v.load(STAGING, "staging directories")?;
    let mut present = Vec::new();
    for (dir, name) in listed.unwrap_or_default() {
        if is_staging(v, dir, &name)? {
            present.push((dir, name));
        }
    }
    Ok(present)
}

/// The staging directories in which no import is running.
pub fn abandoned(v: &View<'_>) -> MetaResult<Vec<InodeNo>> {
    let mut dirs = Vec::new();
    for (dir, _) in list(v)? {
        if lock::get(v, dir)?.held.is_empty() {
            dirs.push(dir);
        }
    }
    Ok(dirs)
}

impl Execution<'_, '_> {
    /// Adds `dir` to the list of staging directories if its new subdirectory `name` has the same
    /// name as `dir` itself, which is how dfsctl import marks them.
    pub(super) fn note_staging(&mut self, dir: InodeNo, name: &[u8]) -> MetaResult<()> {
        // A speculative list would hide what other nodes add meanwhile.
        if !name.starts_with(IMPORT_PREFIX.as_bytes())
            || self.options.is_speculative
            || member::cluster_version(self.tx)? < SINCE
            || !is_staging(self.tx, dir, name)?
        {
            return Ok(());
        }
        let mut all = list(self.tx)?;
        all.retain(|(other, _)| *other != dir);
        all.push((dir, name.to_vec()));
        all.drain(..all.len().saturating_sub(LISTED_MAX));
        self.tx.save(STAGING, &all, "staging directories")
    }
}
