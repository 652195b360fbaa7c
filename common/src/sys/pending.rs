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

//! Reads from /proc what a FUSE request does not say about the calling thread: its pending signals
//! and its supplementary groups.  Linux only.

use std::os::fd::{AsFd, BorrowedFd};

/// A private, read-only mount of /proc.
#[cfg(not(target_os = "openbsd"))]
pub struct Processes(std::os::fd::OwnedFd);

#[cfg(target_os = "openbsd")]
pub enum Processes {}

#[cfg(not(target_os = "openbsd"))]
impl Processes {
    /// Must be called as root, before chroot(2).  Returns None if /proc belongs to another PID
    /// namespace, or before Linux 5.14.
    ///
    /// It is a detached mount, because ".." of an ordinary descriptor would lead out of the chroot.
    /// Symbolic links are disabled, because they would too, and could reopen read-only descriptors
    /// for writing.
    pub fn open() -> Option<Processes> {
        use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
        const OPEN_TREE_CLONE: libc::c_uint = 1;
        // Read only, nosuid, nodev, noexec, nosymfollow.
        const ATTRIBUTES: u64 = 1 | 2 | 4 | 8 | 0x20_0000;
        let own = std::fs::read_link("/proc/self").ok()?;
        if own.to_str() != Some(std::process::id().to_string().as_str()) {
            return None;
        }
        let flags = OPEN_TREE_CLONE | libc::O_CLOEXEC as libc::c_uint;
        let proc = c"/proc".as_ptr();
        // SAFETY: the path is a C string, and nothing else is pointed to.
        let fd = unsafe { libc::syscall(libc::SYS_open_tree, libc::AT_FDCWD, proc, flags) };
        let fd = i32::try_from(fd).ok().filter(|fd| *fd >= 0)?;
        // SAFETY: the kernel has just returned this descriptor, and nothing else owns it.
        let fd = unsafe { OwnedFd::from_raw_fd(fd) };
        // struct mount_attr: set, clear, propagation, user namespace.
        let attributes = [ATTRIBUTES, 0, 0, 0_u64];
        let (attr, size) = (attributes.as_ptr(), size_of_val(&attributes));
        let (tree, path, flags) = (fd.as_raw_fd(), c"".as_ptr(), libc::AT_EMPTY_PATH);
        // SAFETY: the path is an empty C string, and the size passed is that of the structure.
        let done = unsafe { libc::syscall(libc::SYS_mount_setattr, tree, path, flags, attr, size) };
        (done == 0).then_some(Processes(fd))
    }

    /// Whether the thread has a pending signal that it does not block; false if /proc hides it.
    pub fn has_signal(&self, thread: u32) -> bool {
        self.status(thread)
            .is_some_and(|status| has_signal(&status))
    }

    /// Returns the thread's supplementary groups; None if /proc hides them.
    pub fn groups(&self, thread: u32) -> Option<Vec<u32>> {
        groups(&self.status(thread)?)
    }

    fn status(&self, thread: u32) -> Option<String> {
        use nix::fcntl::{openat, OFlag};
        use nix::sys::stat::Mode;
        use std::io::Read;
        let path = format!("{thread}/status");
        let file = openat(&self.0, path.as_str(), OFlag::O_CLOEXEC, Mode::empty()).ok()?;
        let mut text = Vec::new();
        std::fs::File::from(file).read_to_end(&mut text).ok()?;
        // The thread's name may be any bytes.
        Some(String::from_utf8_lossy(&text).into_owned())
    }
}

impl AsFd for Processes {
    fn as_fd(&self) -> BorrowedFd<'_> {
        #[cfg(not(target_os = "openbsd"))]
        return self.0.as_fd();
        #[cfg(target_os = "openbsd")]
        match *self {}
    }
}

#[cfg(target_os = "openbsd")]
impl Processes {
    pub fn open() -> Option<Processes> {
        None
    }

    pub fn has_signal(&self, _: u32) -> bool {
        match *self {}
    }

    pub fn groups(&self, _: u32) -> Option<Vec<u32>> {
        match *self {}
    }
}

/// Returns the value of a field of proc_pid_status(5).
#[cfg(not(target_os = "openbsd"))]
fn field<'a>(status: &'a str, name: &str) -> Option<&'a str> {
    let mut lines = status.lines();
    lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(':').map(str::trim))
}

#[cfg(not(target_os = "openbsd"))]
fn groups(status: &str) -> Option<Vec<u32>> {
    let groups = field(status, "Groups")?.split_whitespace();
    groups.map(|group| group.parse().ok()).collect()
}

/// Whether the text of /proc/PID/status shows a pending signal that the thread does not block.  A
/// process-wide signal counts only for a single-threaded process, since another thread may take it.
/// A fatal signal is still seen: the kernel then gives every thread a SIGKILL.
#[cfg(not(target_os = "openbsd"))]
fn has_signal(status: &str) -> bool {
    let signals = |name| field(status, name).and_then(|v| u64::from_str_radix(v, 16).ok());
    let (Some(own), Some(shared), Some(blocked)) =
        (signals("SigPnd"), signals("ShdPnd"), signals("SigBlk"))
    else {
        return false;
    };
    let pending = match field(status, "Threads") {
        Some("1") => own | shared,
        _ => own,
    };
    pending & !blocked != 0
}

#[cfg(all(test, not(target_os = "openbsd")))]
mod tests {
    use super::*;

    #[test]
    fn parses_supplementary_groups() {
        let status = "Gid:\t1\t1\t1\t1\nGroups:\t4 20 \nNS";
        assert_eq!(groups(status), Some(vec![4, 20]));
        assert_eq!(groups("Groups:\t \n"), Some(vec![]));
        assert_eq!(groups("Groups:\t4 x\n"), None);
        assert_eq!(groups("Gid:\t1\n"), None);
    }

    #[test]
    fn detects_pending_unblocked_signals() {
        let status = |threads, own, shared, blocked| {
            format!(
                "Name:\tx\nThreads:\t{threads}\nSigQ:\t1/2\nSigPnd:\t{own:016x}\n\
                 ShdPnd:\t{shared:016x}\nSigBlk:\t{blocked:016x}\nSigIgn:\t{:016x}\n",
                u64::MAX
            )
        };
        for (threads, own, shared, blocked, want) in [
            (1, 0, 0, 0, false),
            (1, 2, 0, 0, true),
            (1, 0, 2, 0, true),
            (1, 0, 2, 2, false),
            (1, 2, 4, 2, true),
            (2, 0, 2, 0, false),
            (2, 0x100, 2, 0, true),
        ] {
            let text = status(threads, own, shared, blocked);
            assert_eq!(has_signal(&text), want, "{text}");
        }
        assert!(!has_signal("SigPnd:\t1\nSigBlk:\t0\n"));
        assert!(!has_signal("SigPnd:\tx\nShdPnd:\t1\nSigBlk:\t0\n"));
    }

    #[test]
    fn proc_handle_exposes_only_processes() {
        use nix::fcntl::{openat, OFlag};
        use nix::sys::stat::Mode;
        use std::os::fd::AsRawFd;
        if !nix::unistd::geteuid().is_root() {
            return;
        }
        let Some(processes) = Processes::open() else {
            return;
        };
        assert!(!processes.has_signal(std::process::id()));
        assert!(!processes.has_signal(0), "no such process");
        let open = |path: &str, flags| openat(&processes.0, path, flags, Mode::empty());
        let read = |path: &str| open(path, OFlag::O_RDONLY);
        let own = |what: &str| read(&format!("{}/{what}", std::process::id()));
        let file = std::fs::File::open("/dev/null").unwrap();
        assert!(own("status").is_ok());
        assert!(own(&format!("fd/{}", file.as_raw_fd())).is_err());
        assert!(own("root").is_err() && own("cwd").is_err());
        assert!(open("self/oom_score_adj", OFlag::O_WRONLY).is_err());
        assert!(read("../etc/passwd").is_err(), "escapes from /proc");
        assert!(read("../../etc/passwd").is_err());
    }
}
