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

//! What only root can prepare at startup: directories, raftd's sockets, and the parent's unveil(2).

use common::conf::Conf;
use common::getopt::shell_word;
use common::log::reason;
use common::proc::DFSD_USER;
use common::sys::mount::FUSE_DEVICE;
use common::sys::pledge::{unveil, unveil_lock};
use common::sys::privilege::User;
use common::sys::{bind, shared, socket};
use std::fs::{self, DirBuilder};
use std::io;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{DirBuilderExt, FileTypeExt, MetadataExt, PermissionsExt, chown, lchown};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

/// The chroot of each fused.
pub const EMPTY: &str = "/var/empty";

/// A file that raftd creates in every data directory.
const IDENTITY: &str = "identity";

/// Group wheel, which Linux calls root.
const WHEEL: u32 = 0;

/// Binds the socket for peers.  raftd calls listen(2) when it is ready.
pub fn bind_listener(addr: SocketAddr) -> Result<OwnedFd, String> {
    bind::tcp(addr).map_err(|e| format!("bind: {addr}: {}", reason(&e)))
}

/// Fails if another dfsd accepts connections on the control socket at `path`.
pub fn check_running(path: &Path) -> Result<(), String> {
    match UnixStream::connect(path) {
        Ok(_) => Err(format!("{}: already running", path.display())),
        Err(_) => Ok(()),
    }
}

/// Creates the control socket, replacing a stale one.  It listens at once, so that an early client
/// waits for raftd and a second dfsd detects the first.
pub fn create_control_socket(conf: &Conf) -> Result<OwnedFd, String> {
    let path = conf.socket.as_path();
    check_running(path)?;
    let describe = |what: &str, e: io::Error| format!("{what}: {}: {}", path.display(), reason(&e));
    match fs::symlink_metadata(path) {
        Ok(meta) if meta.file_type().is_socket() => {
            fs::remove_file(path).map_err(|e| describe("unlink", e))?;
        }
        Ok(_) => return Err(format!("{}: not a socket", path.display())),
        // bind(2) reports any real problem.
        Err(_) => (),
    }
    let fd = bind::unix(path, 0o600).map_err(|e| describe("bind", e))?;
    set_socket_group(conf)?;
    let mode = fs::Permissions::from_mode(0o660);
    fs::set_permissions(path, mode).map_err(|e| describe("chmod", e))?;
    socket::listen(&fd).map_err(|e| describe("listen", e))?;
    Ok(fd)
}

/// Gives the control socket to root and the configured group.
pub fn set_socket_group(conf: &Conf) -> Result<(), String> {
    let gid = conf.socket_group.as_ref().map_or(WHEEL, |group| group.gid);
    lchown(&conf.socket, Some(0), Some(gid))
        .map_err(|e| format!("chown: {}: {}", conf.socket.display(), reason(&e)))
}

/// The name that shared memory has for a moment, on a system where it is a file.
fn scratch_path(conf: &Conf) -> PathBuf {
    let mut path = conf.socket.clone().into_os_string();
    path.push(".shm");
    path.into()
}

/// Creates the memory for raftd's journal or for the saved state of a mount.
pub fn create_shared_memory(conf: &Conf) -> Result<OwnedFd, String> {
    shared::create(&scratch_path(conf)).map_err(|e| format!("shared memory: {}", reason(&e)))
}

/// Creates /var/empty, the chroot of fused, or checks that only root can put files there.
pub fn prepare_empty_dir() -> Result<(), String> {
    match DirBuilder::new().mode(0o755).create(EMPTY) {
        Err(e) if e.kind() != io::ErrorKind::AlreadyExists => return Err(reason(&e)),
        _ => (),
    }
    let meta = fs::symlink_metadata(EMPTY).map_err(|e| reason(&e))?;
    if !meta.is_dir() || meta.uid() != 0 || meta.mode() & 0o022 != 0 {
        return Err("must be a directory that only root can write".into());
    }
    Ok(())
}

/// Creates the data directory, or checks that only raftd's user can access it.
pub fn prepare_data_dir(path: &Path, user: User) -> Result<(), String> {
    match DirBuilder::new().mode(0o700).create(path) {
        Ok(()) => return chown(path, Some(user.uid), Some(user.gid)).map_err(|e| reason(&e)),
        Err(e) if e.kind() == io::ErrorKind::AlreadyExists => (),
        Err(e) => return Err(reason(&e)),
    }
    let meta = fs::metadata(path).map_err(|e| reason(&e))?;
    if !meta.is_dir() {
        return Err("not a directory".into());
    }
    // chown -R does not follow a link.
    let resolved = path.canonicalize().map_err(|e| reason(&e))?;
    let operand = shell_word(&resolved.to_string_lossy());
    if meta.uid() != user.uid {
        return Err(wrong_owner(path, &operand));
    }
    match meta.mode() & 0o7777 {
        0o700 => Ok(()),
        mode => Err(format!(
            "mode {mode:04o}, not 0700: run chmod 700 {operand}"
        )),
    }
}

/// The error for a data directory of another user; `operand` is `path` as it appears in a command.
/// dfsd leaves the change of owner to the operator: it could damage the files of other programs, or
/// let a node whose disk is not mounted start empty.
fn wrong_owner(path: &Path, operand: &str) -> String {
    let advice = if path.join(IDENTITY).is_file() {
        format!("run chown -R {DFSD_USER} {operand}")
    } else if is_unused(path) {
        format!(
            "it is empty: mount its disk if that is missing, or else run chown {DFSD_USER} {operand}"
        )
    } else {
        "it has other files: choose a new directory for data".into()
    };
    format!("not owned by {DFSD_USER}: {advice}")
}

/// Whether the directory is missing, or as empty as a new file system.
pub fn is_unused(dir: &Path) -> bool {
    match fs::read_dir(dir) {
        Ok(mut entries) => entries.all(|it| it.is_ok_and(|it| it.file_name() == "lost+found")),
        Err(e) => e.kind() == io::ErrorKind::NotFound,
    }
}

/// Limits what the parent can write and execute, with unveil(2).  It cannot use pledge(2): no
/// promise covers mount(2) and unmount(2), which it may need at any time.
pub fn restrict(conf: &Conf, debug: bool) -> io::Result<()> {
    // A reload may name any include file or mount point, and resolve host names.
    unveil(Path::new("/"), "r")?;
    // The socket is removed at exit.
    unveil(&conf.socket, "rwc")?;
    unveil(&scratch_path(conf), "rwc")?;
    for device in [FUSE_DEVICE, "/dev/null"] {
        unveil(Path::new(device), "rw")?;
    }
    for program in ["raftd", "fused"] {
        unveil(&crate::libexec::path(program, debug), "rx")?;
    }
    // For the hook and lookup processes, and for dfsctl restart.
    if let Some(dfsd) = crate::libexec::dfsd() {
        unveil(dfsd, "rx")?;
    }
    unveil_lock()
}
