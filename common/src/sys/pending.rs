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

//! Reads from /proc what a FUSE request does not say about the calling thread: its pending signals,
//! its process and parent, its start time, its IDs and its supplementary groups.
//! Also the locks of which the kernel sends no request.  Linux only.

use crate::fs::Cred;
use crate::load::Process;
use std::fs::File;
use std::os::fd::{AsFd, BorrowedFd};

/// The most urgent of a thread's pending signals.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PendingSignal {
    /// It ends the process.
    Fatal,
    /// SIGINT or SIGTERM, with a handler.
    Termination,
    /// Any other signal, or none.
    Other,
}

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
        let attr = attributes.as_ptr();
        let size = size_of_val(&attributes);
        let tree = fd.as_raw_fd();
        let path = c"".as_ptr();
        let flags = libc::AT_EMPTY_PATH;
        // SAFETY: the path is an empty C string, and the size passed is that of the structure.
        let done = unsafe { libc::syscall(libc::SYS_mount_setattr, tree, path, flags, attr, size) };
        (done == 0).then_some(Processes(fd))
    }

    /// Classifies the thread's pending signals; None if /proc hides them.
    pub fn signal(&self, thread: u32) -> Option<PendingSignal> {
        signal(&self.status(thread)?)
    }

    /// Whether the thread has begun to exit, and so has given up its memory.
    pub fn is_exiting(&self, thread: u32) -> bool {
        let status = self.status(thread);
        status
            .is_some_and(|it| field(&it, "VmSize").is_none() && field(&it, "Kthread") != Some("1"))
    }

    /// Returns the thread's supplementary groups; None if /proc hides them.
    pub fn groups(&self, thread: u32) -> Option<Vec<u32>> {
        groups(&self.status(thread)?)
    }

    /// Returns the thread's file system user and group ID.  None if /proc hides them, and for a
    /// kernel thread, which acts for others.
    pub fn cred(&self, thread: u32) -> Option<Cred> {
        cred(&self.status(thread)?)
    }

    /// Returns the process to which the thread belongs; None if /proc hides it.
    pub fn process(&self, thread: u32) -> Option<Process> {
        let mut status = self.status(thread)?;
        let pid: u32 = field(&status, "Tgid")?.parse().ok()?;
        // Each thread has a name of its own.
        if pid != thread {
            status = self.status(pid)?;
        }
        Some(Process::new(pid, field(&status, "Name")?.as_bytes()))
    }

    /// Returns the parent of a process, or 0 if it has none in this PID namespace.  None if /proc
    /// hides the process, or it has exited.
    pub fn parent(&self, pid: u32) -> Option<u32> {
        parent(&self.status(pid)?)
    }

    /// Returns when the process started, in clock ticks since the boot; None if /proc hides it.
    ///
    /// On some kernels this blocks while the process executes a program, which in turn can wait for
    /// a FLUSH.  It is safe for a process that is waiting for another request.
    pub fn start_time(&self, pid: u32) -> Option<u64> {
        /// Its position in proc_pid_stat(5), counted from the field after the name.
        const FIELD: usize = 19;
        let stat = self.read(&format!("{pid}/stat"))?;
        let (_, fields) = stat.rsplit_once(')')?;
        fields.split_whitespace().nth(FIELD)?.parse().ok()
    }

    /// Opens the kernel's table of file locks, proc_locks(5).
    pub fn lock_table(&self) -> Option<File> {
        self.open_file("locks")
    }

    /// Whether every thread of the machine is visible: no PID namespace or mount option hides one.
    pub fn shows_all(&self) -> bool {
        const KTHREADD: u32 = 2;
        let status = self.status(KTHREADD);
        status.is_some_and(|status| field(&status, "Kthread") == Some("1"))
    }

    fn status(&self, thread: u32) -> Option<String> {
        self.read(&format!("{thread}/status"))
    }

    fn open_file(&self, path: &str) -> Option<File> {
        use nix::fcntl::{OFlag, openat};
        use nix::sys::stat::Mode;
        let fd = openat(&self.0, path, OFlag::O_CLOEXEC, Mode::empty());
        fd.ok().map(File::from)
    }

    /// Reads the file at `path` below /proc as text; None if it is missing or hidden.
    fn read(&self, path: &str) -> Option<String> {
        use std::io::Read;
        // Each SETATTR reads this.  With the buffer, and `take` to skip a query of the size, it
        // takes two system calls instead of ten.
        let mut text = Vec::with_capacity(4096);
        let mut file = self.open_file(path)?.take(u64::MAX);
        file.read_to_end(&mut text).ok()?;
        // The thread's name may be any bytes.
        let lossy = |e: std::string::FromUtf8Error| String::from_utf8_lossy(e.as_bytes()).into();
        Some(String::from_utf8(text).unwrap_or_else(lossy))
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

    pub fn signal(&self, _: u32) -> Option<PendingSignal> {
        match *self {}
    }

    pub fn is_exiting(&self, _: u32) -> bool {
        match *self {}
    }

    pub fn groups(&self, _: u32) -> Option<Vec<u32>> {
        match *self {}
    }

    pub fn cred(&self, _: u32) -> Option<Cred> {
        match *self {}
    }

    pub fn process(&self, _: u32) -> Option<Process> {
        match *self {}
    }

    pub fn parent(&self, _: u32) -> Option<u32> {
        match *self {}
    }

    pub fn start_time(&self, _: u32) -> Option<u64> {
        match *self {}
    }

    pub fn lock_table(&self) -> Option<File> {
        match *self {}
    }

    pub fn shows_all(&self) -> bool {
        match *self {}
    }
}

/// Returns the value of a field of proc_pid_status(5).
#[cfg(not(target_os = "openbsd"))]
fn field<'a>(status: &'a str, name: &str) -> Option<&'a str> {
    let mut lines = status.lines();
    lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(':').map(str::trim))
}

/// The file system user and group ID in the text of /proc/PID/status: the fourth number of each
/// line.  None for a kernel thread, which acts for others.
#[cfg(not(target_os = "openbsd"))]
fn cred(status: &str) -> Option<Cred> {
    let id = |name| field(status, name)?.split_whitespace().nth(3)?.parse().ok();
    let uid = id("Uid")?;
    let gid = id("Gid")?;
    (field(status, "Kthread") != Some("1")).then_some(Cred { uid, gid })
}

/// The parent in the text of /proc/PID/status; None for a zombie.  A process whose first thread has
/// exited has that state too, but has further threads.
#[cfg(not(target_os = "openbsd"))]
fn parent(status: &str) -> Option<u32> {
    let has_exited = field(status, "State")?.starts_with(['Z', 'X']);
    if has_exited && matches!(field(status, "Threads")?, "0" | "1") {
        return None;
    }
    field(status, "PPid")?.parse().ok()
}

#[cfg(not(target_os = "openbsd"))]
fn groups(status: &str) -> Option<Vec<u32>> {
    let groups = field(status, "Groups")?.split_whitespace();
    groups.map(|group| group.parse().ok()).collect()
}

/// Classifies the pending, unblocked signals in the text of /proc/PID/status.  A signal that has
/// killed the process stays pending while that exits.
#[cfg(not(target_os = "openbsd"))]
fn signal(status: &str) -> Option<PendingSignal> {
    use libc::{SIGCHLD, SIGCONT, SIGSTOP, SIGTSTP, SIGTTIN, SIGTTOU, SIGURG, SIGWINCH};
    let signals = |name| u64::from_str_radix(field(status, name)?, 16).ok();
    let mask = |all: &[i32]| all.iter().fold(0_u64, |mask, n| mask | 1 << (n - 1));
    let harmless = mask(&[SIGCHLD, SIGCONT, SIGURG, SIGWINCH]);
    let stopping = mask(&[SIGSTOP, SIGTSTP, SIGTTIN, SIGTTOU]);
    let pending = signals("SigPnd")? | signals("ShdPnd")?;
    let pending = pending & !signals("SigBlk")? & !signals("SigIgn")?;
    Some(
        if pending & !(signals("SigCgt")? | harmless | stopping) != 0 {
            PendingSignal::Fatal
        } else if pending & mask(&[libc::SIGINT, libc::SIGTERM]) != 0 {
            PendingSignal::Termination
        } else {
            PendingSignal::Other
        },
    )
}

#[cfg(all(test, not(target_os = "openbsd")))]
mod tests {
    use super::*;

    #[test]
    fn parses_file_system_ids() {
        let status = "Uid:\t1\t2\t3\t4\nGid:\t5\t6\t7\t8\n";
        assert_eq!(cred(status), Some(Cred { uid: 4, gid: 8 }));
        assert_eq!(cred(&format!("{status}Kthread:\t1\n")), None);
        assert_eq!(cred("Uid:\t1\t2\t3\t4\n"), None);
    }

    #[test]
    fn a_zombie_has_no_parent() {
        let status = |state, threads| format!("State:\t{state}\nPPid:\t7\nThreads:\t{threads}\n");
        assert_eq!(parent(&status("S (sleeping)", 1)), Some(7));
        assert_eq!(parent(&status("Z (zombie)", 2)), Some(7));
        assert_eq!(parent(&status("Z (zombie)", 1)), None);
        assert_eq!(parent("PPid:\t7\n"), None);
    }

    #[test]
    fn parses_supplementary_groups() {
        let status = "Gid:\t1\t1\t1\t1\nGroups:\t4 20 \nNS";
        assert_eq!(groups(status), Some(vec![4, 20]));
        assert_eq!(groups("Groups:\t \n"), Some(vec![]));
        assert_eq!(groups("Groups:\t4 x\n"), None);
        assert_eq!(groups("Gid:\t1\n"), None);
    }

    #[test]
    fn classifies_pending_signals() {
        use PendingSignal::{Fatal, Other, Termination};
        let signals = [libc::SIGINT, libc::SIGKILL, libc::SIGALRM, libc::SIGURG];
        let [int, kill, alarm, urgent] = signals.map(|n| 1_u64 << (n - 1));
        for (own, shared, blocked, caught, want) in [
            (0, 0, 0, 0, Other),
            (kill, alarm, 0, alarm, Fatal),
            (0, kill, 0, 0, Fatal),
            (0, alarm, 0, 0, Fatal),
            (0, alarm, 0, alarm, Other),
            (urgent, 0, 0, 0, Other),
            (0, int, int, 0, Other),
            (urgent, int, 0, int, Termination),
        ] {
            let text = format!(
                "Name:\tx\nSigQ:\t1/2\nSigPnd:\t{own:016x}\nShdPnd:\t{shared:016x}\n\
                 SigBlk:\t{blocked:016x}\nSigIgn:\t0\nSigCgt:\t{caught:016x}\n"
            );
            assert_eq!(signal(&text), Some(want), "{text}");
        }
        assert_eq!(signal("SigPnd:\t1\nSigBlk:\t0\n"), None);
        assert_eq!(signal("SigPnd:\tx\nShdPnd:\t1\nSigBlk:\t0\n"), None);
    }

    #[test]
    fn proc_handle_exposes_only_processes() {
        use nix::fcntl::{OFlag, openat};
        use nix::sys::stat::Mode;
        use std::os::fd::AsRawFd;
        if !nix::unistd::geteuid().is_root() {
            return;
        }
        let Some(processes) = Processes::open() else {
            return;
        };
        let signal = processes.signal(std::process::id());
        assert_eq!(signal, Some(PendingSignal::Other));
        assert_eq!(processes.signal(0), None, "no such process");
        let open = |path: &str, flags| openat(&processes.0, path, flags, Mode::empty());
        let read = |path: &str| open(path, OFlag::O_RDONLY);
        let own = |what: &str| read(&format!("{}/{what}", std::process::id()));
        let file = File::open("/dev/null").unwrap();
        assert!(own("status").is_ok());
        assert!(own(&format!("fd/{}", file.as_raw_fd())).is_err());
        assert!(own("root").is_err() && own("cwd").is_err());
        assert!(open("self/oom_score_adj", OFlag::O_WRONLY).is_err());
        assert!(read("../etc/passwd").is_err(), "escapes from /proc");
        assert!(read("../../etc/passwd").is_err());
    }
}
