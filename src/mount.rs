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

//! Mount points: what is there, attaching, detaching.  Runs in dfsd, the
//! parent; nothing else calls mount(2) and unmount(2).  A point where something
//! is mounted is never touched, not even by stat(2), which would wait for the
//! process that serves it: the table of mounts says what is there.

use crate::covered::{self, Covered};
use common::conf::Mount;
use common::fs::IO_MAX;
use common::log::reason;
use common::log_warnx;
use common::proc::Pid;
use common::sys::mount::{self, MountEntry, MountFlags, FSTYPE};
use std::fs;
use std::io;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};

pub use common::sys::mount::detaches_dead;

/// More are never stacked on one point, unless somebody wants to see us loop.
const STACKED_MAX: u32 = 64;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mounted {
    Nothing,
    /// A mount of dfsd, by this one or an earlier one.
    Dfsd,
    Other,
}

/// What the table of mounts has on top at that point.
fn top_mount(point: &Path) -> io::Result<Mounted> {
    let point = resolve_parent(point)?;
    let table = mount::mounts()?;
    let top = table.iter().rfind(|entry| entry.point == point);
    Ok(match top {
        None => Mounted::Nothing,
        Some(entry) if entry.fstype == FSTYPE => Mounted::Dfsd,
        Some(_) => Mounted::Other,
    })
}

/// How many mounts of dfsd are there, one on top of the other.
pub fn stacked(point: &Path) -> io::Result<usize> {
    let point = resolve_parent(point)?;
    let table = mount::mounts()?;
    let is_ours = |entry: &&MountEntry| entry.point == point && entry.fstype == FSTYPE;
    Ok(table.iter().filter(is_ours).count())
}

/// The table has no symbolic links.  The last component is not touched.
fn resolve_parent(point: &Path) -> io::Result<PathBuf> {
    match (point.parent(), point.file_name()) {
        (Some(parent), Some(name)) => Ok(parent.canonicalize()?.join(name)),
        _ => Err(io::ErrorKind::InvalidInput.into()),
    }
}

/// Whether something can be attached there, in place of a mount of dfsd if
/// there is one.
pub fn check(point: &Path) -> Result<Mounted, String> {
    let found = top_mount(point).map_err(|e| reason(&e))?;
    match found {
        Mounted::Dfsd => (),
        Mounted::Other => return Err("already mounted".into()),
        Mounted::Nothing => {
            let meta = fs::symlink_metadata(point).map_err(|e| reason(&e))?;
            if meta.is_symlink() {
                return Err("is a symbolic link: name its target".into());
            }
            if !meta.is_dir() {
                return Err("not a directory".into());
            }
        }
    }
    Ok(found)
}

pub fn open_device() -> io::Result<OwnedFd> {
    mount::fuse_open()
}

/// Protects the directory, on which nothing is mounted, and mounts on it.
pub fn attach(device: BorrowedFd<'_>, cluster: &str, m: &Mount) -> io::Result<Covered> {
    let covered = covered::protect(&m.point);
    mount_on(device, cluster, m)?;
    Ok(covered)
}

fn mount_on(device: BorrowedFd<'_>, cluster: &str, m: &Mount) -> io::Result<()> {
    let flags = MountFlags {
        read_only: m.read_only,
        nosuid: m.nosuid,
        nodev: m.nodev,
        noexec: m.noexec,
        noatime: m.noatime,
    };
    let source = format!("{cluster}:{}", m.subtree.display());
    // OpenBSD's table has the path as it was given.
    let point = resolve_parent(&m.point)?;
    mount::fuse_mount(device, &source, &point, flags, IO_MAX as u32)
}

/// Mounts in the place of a dead mount of dfsd, or on top of it where that has to stay.
///
/// In between the covered directory is visible.  The kernel takes tens of milliseconds
/// to free a mount, so the dead one is held until the new one is attached.
pub fn replace(device: BorrowedFd<'_>, cluster: &str, m: &Mount) -> Result<Covered, String> {
    let context = |what: &'static str| move |e: io::Error| format!("{what}: {}", reason(&e));
    if !detaches_dead() {
        mount_on(device, cluster, m).map_err(context("mount"))?;
        // By the dead mount.
        return Ok(Covered::Protected);
    }
    // Without it all takes longer, and that is all.
    let pinned = mount::pin(&m.point);
    detach(&m.point).map_err(context("unmount"))?;
    let covered = attach(device, cluster, m).map_err(context("mount"))?;
    drop(pinned);
    Ok(covered)
}

/// Gives a former mount point back to its users, unless something is mounted on it.
pub fn release(point: &Path) {
    match top_mount(point) {
        Ok(Mounted::Nothing) => covered::release(point),
        Ok(_) => log_warnx!(
            "{}: still mounted: not clearing the immutable flag",
            point.display()
        ),
        Err(_) => {}
    }
}

/// The kernel reads ahead of its own accord no more than 128 KiB, an eighth of what one
/// READ can bring.  Not before the fused has begun, for that sets it.
pub fn raise_read_ahead(point: &Path) -> io::Result<()> {
    mount::set_read_ahead(&resolve_parent(point)?, IO_MAX)
}

/// Detaches what dfsd has mounted there, in use or not; nothing is no error.
/// What its fused has not answered fails.  Where dead mounts have to stay, so do
/// these.
pub fn detach(point: &Path) -> io::Result<()> {
    for _ in 0..STACKED_MAX {
        if !detaches_dead() || top_mount(point)? != Mounted::Dfsd {
            break;
        }
        mount::unmount(point)?;
    }
    Ok(())
}

/// Begins to detach what a fused serves; None when it is detached already.  The
/// process ends with 0 or an errno, EBUSY for a mount in use.
pub fn begin_detach(point: &Path) -> io::Result<Option<Pid>> {
    if top_mount(point)? != Mounted::Dfsd {
        return Ok(None);
    }
    let pid = mount::spawn_unmount(&resolve_parent(point)?)?;
    Ok(Some(Pid::from_raw(pid)))
}

/// Leaves a dead mount: nothing below it is answered any more.
pub fn abort(point: &Path) -> io::Result<()> {
    match top_mount(point)? {
        Mounted::Dfsd => mount::abort(point),
        Mounted::Nothing | Mounted::Other => Ok(()),
    }
}
