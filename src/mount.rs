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

//! Inspects mount points, and attaches and detaches mounts.  A mounted point is never accessed, not
//! even with stat(2), which would wait for its fused: the mount table says what is there.

use crate::child::wait_until_confined;
use crate::covered::{self, Covered};
use common::conf::Mount;
use common::fs::IO_MAX;
use common::log::reason;
use common::log_warnx;
use common::proc::{Pid, setproctitle};
use common::sys::mount::{self, FSTYPE, MountEntry, MountFlags, blocks_lookups};
use common::sys::poll::{self, PollFlags};
use common::sys::process::fork_call;
use common::sys::socket::{self, socketpair};
use std::num::NonZeroU32;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

pub use common::sys::mount::detaches_dead;

/// The most mounts that `detach` removes from one point, so that it always terminates.
const STACKED_MAX: u32 = 64;
const STATFS_INTERVAL: Duration = Duration::from_millis(1);
/// Linux applies these sysctls to each new mount, and fused cannot opt out.
const REQUEST_TIMEOUTS: [&str; 2] = ["default_request_timeout", "max_request_timeout"];
const FUSE_SYSCTLS: &str = "/proc/sys/fs/fuse";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mounted {
    Nothing,
    /// A mount made by this dfsd or an earlier one.
    Dfsd,
    Other,
}

/// Returns the kind of the topmost mount at `point`.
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

/// Returns the number of dfsd mounts stacked at the resolved `point`, without looking it up.
pub fn count_stacked(point: &Path) -> io::Result<usize> {
    let table = mount::mounts()?;
    let is_ours = |entry: &&MountEntry| entry.point == point && entry.fstype == FSTYPE;
    Ok(table.iter().filter(is_ours).count())
}

/// Resolves symbolic links, as the mount table does, without accessing the last component.
pub fn resolve_parent(point: &Path) -> io::Result<PathBuf> {
    match (point.parent(), point.file_name()) {
        (Some(parent), Some(name)) => Ok(parent.canonicalize()?.join(name)),
        _ => Err(io::ErrorKind::InvalidInput.into()),
    }
}

/// Creates a missing mount point, but not its parent.  unveil(2) forbids that after startup.
pub fn create(point: &Path) -> Result<(), String> {
    // mkdir(2) would look up a mounted point.
    if top_mount(point).map_err(|e| reason(&e))? != Mounted::Nothing {
        return Ok(());
    }
    match fs::DirBuilder::new().mode(0o755).create(point) {
        Err(e) if e.kind() != io::ErrorKind::AlreadyExists => Err(reason(&e)),
        _ => Ok(()),
    }
}

/// Checks that `point` is a directory without a mount, or with one of dfsd that can be replaced.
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

/// Like `check`, but accepts another file system on the mount point of a service.  dfs-guide(7) puts
/// one there for a package upgrade, and that must not keep the node from starting.
pub fn check_at_start(m: &Mount) -> Result<(), String> {
    if m.service.is_some() && top_mount(&m.point).is_ok_and(|top| top == Mounted::Other) {
        return Ok(());
    }
    check(&m.point).map(drop)
}

/// Makes the mount point of a service immutable, so that the service cannot start on the local disk.
pub fn reserve(point: &Path) {
    match check(point) {
        Ok(Mounted::Nothing) => _ = covered::protect(point),
        Ok(_) => {}
        Err(e) => log_warnx!("mount {}: {e}", point.display()),
    }
}

/// Makes the covered directory immutable and mounts on it.  Nothing may be mounted there yet.
pub fn attach(device: BorrowedFd<'_>, cluster: &str, m: &Mount) -> io::Result<Covered> {
    let covered = covered::protect(&m.point);
    mount_on(device, cluster, m)?;
    Ok(covered)
}

/// Mounts the FUSE `device` on top of whatever is at the mount point, with the options of `m`.  The
/// mount table shows its source as `cluster:subtree`.
fn mount_on(device: BorrowedFd<'_>, cluster: &str, m: &Mount) -> io::Result<()> {
    let flags = MountFlags {
        read_only: m.read_only,
        nosuid: m.nosuid,
        nodev: m.nodev,
        noexec: m.noexec,
        noatime: m.noatime,
    };
    let source = format!("{cluster}:{}", m.subtree.display());
    // OpenBSD records the path as given, and `top_mount` searches for the resolved one.
    let point = resolve_parent(&m.point)?;
    for warning in timeout_warnings(|name| fs::read_to_string(Path::new(FUSE_SYSCTLS).join(name))) {
        log_warnx!("mount {}: warning: {warning}", m.point.display());
    }
    mount::fuse_mount(device, &source, &point, flags, IO_MAX as u32)
}

/// Describes each request timeout that is set.  `read` returns the value of a sysctl.
fn timeout_warnings(read: impl Fn(&str) -> io::Result<String>) -> Vec<String> {
    let warning = |name: &str| {
        let seconds: NonZeroU32 = read(name).ok()?.trim().parse().ok()?;
        Some(format!(
            "a wait of {seconds} s, as for a lock, aborts the mount: \
             set fs.fuse.{name} to 0 and mount again"
        ))
    };
    REQUEST_TIMEOUTS.into_iter().filter_map(warning).collect()
}

/// Replaces a dead mount, or mounts on top of it where it cannot be unmounted (OpenBSD).
///
/// The covered directory is exposed between the unmount and the mount.  The kernel takes tens of
/// milliseconds to free a mount, so the old one is pinned until the new one is attached.
pub fn replace(device: BorrowedFd<'_>, cluster: &str, m: &Mount) -> Result<Covered, String> {
    let context = |what: &'static str| move |e: io::Error| format!("{what}: {}", reason(&e));
    if !detaches_dead() {
        mount_on(device, cluster, m).map_err(context("mount"))?;
        // The dead mount protects the directory.
        return Ok(Covered::Protected);
    }
    // If this fails, the directory is merely exposed for longer.
    let pinned = mount::pin(&m.point);
    detach(&m.point).map_err(context("unmount"))?;
    let covered = attach(device, cluster, m).map_err(context("mount"))?;
    drop(pinned);
    Ok(covered)
}

/// Makes a former mount point writable again, unless something is still mounted on it.
pub fn release(point: &Path) {
    let name = point.display();
    match top_mount(point) {
        Ok(Mounted::Nothing) => covered::release(point),
        Ok(_) => log_warnx!("{name}: still mounted: not clearing the immutable flag"),
        Err(_) => {}
    }
}

/// Raises the kernel's readahead from its default of 128 KiB to the size of one READ.  Call this
/// after fused has answered INIT, which sets the limit.  `point` is resolved.
pub fn raise_read_ahead(point: &Path) -> io::Result<()> {
    mount::set_read_ahead(point, IO_MAX)
}

/// Unmounts all dfsd mounts at `point`, even if they are in use; their pending requests fail.  Does
/// nothing on OpenBSD, where unmounting without a live fused can hang the kernel.
pub fn detach(point: &Path) -> io::Result<()> {
    for _ in 0..STACKED_MAX {
        if !detaches_dead() || top_mount(point)? != Mounted::Dfsd {
            break;
        }
        mount::unmount(point)?;
    }
    Ok(())
}

/// Starts a helper process that unmounts a live mount, or returns None if there is no mount.  The
/// helper exits with 0 or an errno, which is EBUSY for a mount in use.
pub fn begin_detach(point: &Path) -> io::Result<Option<Pid>> {
    if top_mount(point)? != Mounted::Dfsd {
        return Ok(None);
    }
    let pid = mount::spawn_unmount(&resolve_parent(point)?)?;
    Ok(Some(Pid::from_raw(pid)))
}

/// Starts a helper process that calls statfs(2) on `point` until the returned socket is closed.
/// That wakes the device readers of a fused that hands over.  The last call awaits its successor.
pub fn keep_calling_statfs(point: &Path) -> io::Result<OwnedFd> {
    let (ours, theirs) = socketpair()?;
    fork_call(Some(theirs), || {
        setproctitle("statfs");
        // Another mount may be without a server before this one has handed over.
        let root = blocks_lookups()
            .then(|| covered::open_dir(point).ok())
            .flatten();
        let stdin = io::stdin();
        let _ = socket::send(stdin.as_fd(), &[io::IoSlice::new(&[0])], None);
        loop {
            let _ = mount::statfs(point, root.as_ref());
            let is_closed = poll::wait(stdin.as_fd(), PollFlags::POLLIN, Some(STATFS_INTERVAL));
            if is_closed.unwrap_or(true) {
                return 0;
            }
        }
    })?;
    // A late helper still works for a single mount.
    wait_until_confined(ours.as_fd());
    Ok(ours)
}

/// Aborts the FUSE connection of dfsd's mount at `point`, which stays attached as a dead mount.
pub fn abort(point: &Path) -> io::Result<()> {
    // There the last close of the device does that, and `top_mount` could block until then.
    if blocks_lookups() {
        return Ok(());
    }
    match top_mount(point)? {
        Mounted::Dfsd => mount::abort(point),
        Mounted::Nothing | Mounted::Other => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_timeouts_are_reported() {
        assert!(timeout_warnings(|_| Err(io::ErrorKind::NotFound.into())).is_empty());
        for set in REQUEST_TIMEOUTS {
            let found = timeout_warnings(|name| Ok(format!("{}\n", u8::from(name == set))));
            assert_eq!(found.len(), 1);
            assert!(found[0].contains(set));
        }
    }
}
