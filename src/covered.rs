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
//! outlasts dfsd and a reboot.  `protect` and `release` open the mount point: it must be unmounted.

use common::sys::file::set_immutable;
use common::{log_warn, log_warnx};
use std::fs::{self, File};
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

/// Makes a mount point immutable.  Warns and returns `Writable` if that does not protect it.
pub fn protect(point: &Path) -> Covered {
    let name = point.display();
    let mut covered = Covered::Protected;
    match set_flag(point, true) {
        Err(e) if e.kind() != io::ErrorKind::ReadOnlyFilesystem => {
            log_warn!(e, "mount {name}: cannot make the directory immutable");
            covered = Covered::Writable;
        }
        _ => (),
    }
    if fs::read_dir(point).is_ok_and(|mut entries| entries.next().is_some()) {
        log_warnx!("mount {name}: directory not empty: its contents are hidden and not replicated");
        covered = Covered::Writable;
    }
    covered
}

/// Clears the immutable flag of a directory that is no longer a mount point.
pub fn release(point: &Path) {
    let name = point.display();
    match set_flag(point, false) {
        Err(e) if e.kind() == io::ErrorKind::PermissionDenied => {
            log_warn!(e, "mount {name}: cannot clear the immutable flag");
        }
        // The directory is gone, or its file system has no such flag.
        _ => (),
    }
}

fn set_flag(point: &Path, on: bool) -> io::Result<()> {
    set_immutable(open_dir(point)?.as_fd(), on)
}

/// Opens a directory, and never a device or FIFO, even if fused answers with a symbolic link.
pub fn open_dir(path: &Path) -> io::Result<File> {
    let flags = libc::O_DIRECTORY | libc::O_NOFOLLOW;
    File::options().read(true).custom_flags(flags).open(path)
}
