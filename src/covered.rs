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

//! Protects the directory that a mount covers.  A file created there while nothing is mounted would
//! be hidden by the next mount and never replicated, so the directory is made immutable.  The flag
//! outlasts dfsd and a reboot.
//!
//! Both functions open the mount point, so nothing may be mounted on it.

use common::log::reason;
use common::log_warnx;
use common::sys::flags::set_immutable;
use std::fs::{read_dir, OpenOptions};
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

/// Whether programs can write below a mount point while nothing is mounted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Covered {
    Protected,
    /// The flag cannot be set, or the directory has entries, which it does not protect.
    Writable,
}

/// Makes a mount point immutable, so that no file is created there while nothing is mounted.  Warns
/// and returns `Writable` if that fails, or if it has entries, which the flag does not protect.
pub fn protect(point: &Path) -> Covered {
    let (name, mut covered) = (point.display(), Covered::Protected);
    match set_flag(point, true) {
        Err(e) if e.kind() != io::ErrorKind::ReadOnlyFilesystem => {
            log_warnx!(
                "mount {name}: cannot make the directory immutable: {}",
                reason(&e)
            );
            covered = Covered::Writable;
        }
        _ => (),
    }
    if read_dir(point).is_ok_and(|mut entries| entries.next().is_some()) {
        log_warnx!("mount {name}: directory not empty: its contents are hidden and not replicated");
        covered = Covered::Writable;
    }
    covered
}

/// Clears the immutable flag of a directory that is no longer a mount point.
pub fn release(point: &Path) {
    match set_flag(point, false) {
        Err(e) if e.kind() == io::ErrorKind::PermissionDenied => {
            let name = point.display();
            log_warnx!(
                "mount {name}: cannot clear the immutable flag: {}",
                reason(&e)
            );
        }
        // The directory is gone, or its file system has no such flag.
        _ => (),
    }
}

fn set_flag(point: &Path, on: bool) -> io::Result<()> {
    let dir = OpenOptions::new()
        .read(true)
        .custom_flags(libc::O_DIRECTORY | libc::O_NOFOLLOW)
        .open(point)?;
    set_immutable(dir.as_fd(), on)
}
