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

//! fork(2) and exec(2), and the descriptors that a child or the next parent inherits.

pub mod job;

use super::syslog::{self, NewChild};
use nix::errno::Errno;
use nix::fcntl::{FcntlArg, FdFlag, OFlag, fcntl};
use nix::sys::socket::{SockType, getsockopt, sockopt};
use nix::sys::stat::{SFlag, fstat};
use nix::sys::wait::waitpid;
use nix::unistd::Pid;
use std::ffi::{CString, OsString, c_char, c_int};
use std::fs::File;
use std::io::{self, Read};
use std::os::fd::{AsRawFd, BorrowedFd, FromRawFd, OwnedFd, RawFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// A child's channel to its parent.
const CHANNEL_FD: RawFd = 3;
/// Where a child logs, if it needs a descriptor for that: see syslog.rs.
const LOG_FD: RawFd = 4;
/// Where the new child reports a failed exec.
const ERROR_FD: RawFd = 5;

/// Opens a device for reading and writing.
pub(super) fn open_device(path: &str) -> io::Result<OwnedFd> {
    Ok(File::options().read(true).write(true).open(path)?.into())
}

/// Executes a program with `chan` as descriptor 3, its log socket if any as 4, and all higher ones
/// closed.  Standard input and output are /dev/null unless `keep_stdio`.  A failed exec is returned
/// as an error.  The caller must be single-threaded.
pub fn spawn(path: &Path, args: &[&str], chan: OwnedFd, keep_stdio: bool) -> io::Result<Pid> {
    begin_spawn(path, path, args, chan, keep_stdio)?.wait()
}

/// Like `spawn`, with `arg0` as the name of the program.  The caller itself looks up no path, and
/// does not wait for the exec.
pub fn begin_spawn(
    path: &Path,
    arg0: &Path,
    args: &[&str],
    chan: OwnedFd,
    keep_stdio: bool,
) -> io::Result<PendingExec> {
    let name = arg0.file_name().and_then(|name| name.to_str());
    let path = CString::new(path.as_os_str().as_bytes())?;
    let mut argv = vec![CString::new(arg0.as_os_str().as_bytes())?];
    for arg in args {
        argv.push(CString::new(*arg)?);
    }
    let mut ptrs: Vec<*const c_char> = argv.iter().map(|arg| arg.as_ptr()).collect();
    ptrs.push(std::ptr::null());
    let (report, error) = nix::unistd::pipe2(OFlag::O_CLOEXEC)?;
    // Move them above the descriptor numbers that the child assigns.
    let chan = move_up(chan)?;
    let error = move_up(error)?;
    let (new_child, log) = NewChild::new(false)?;
    let log = log.map(move_up).transpose()?;
    let fds = ChildFds {
        log: log.as_ref().map(AsRawFd::as_raw_fd),
        chan: chan.as_raw_fd(),
        error: error.as_raw_fd(),
        keep_stdio,
    };
    // SAFETY: the process is single-threaded.  The child only makes system calls on memory prepared
    // above, and ends in exec or _exit.
    let pid = match Errno::result(unsafe { libc::fork() })? {
        // SAFETY: this is the new child, and `ptrs` is a null-terminated array of C strings.
        0 => unsafe { child(&fds, path.as_ptr(), ptrs.as_ptr()) },
        pid => Pid::from_raw(pid),
    };
    new_child.relay_child(name, pid.as_raw());
    Ok(PendingExec { pid, report })
}

/// Runs `call` in a forked child, which exits with its result.  All descriptors but `stdin` and one
/// for the log are closed there, because a copy of a channel would hide the parent's exit from the
/// other end.  The caller must be single-threaded.
pub fn fork_call(stdin: Option<OwnedFd>, call: impl FnOnce() -> c_int) -> io::Result<libc::pid_t> {
    let (new_child, log) = NewChild::new(true)?;
    let log = log.map(move_up).transpose()?;
    // SAFETY: there is one thread.  The child uses no closed descriptor, and ends in _exit.  It has
    // LOG_FD only from dup2, and nothing else there owns it.
    unsafe {
        match Errno::result(libc::fork())? {
            0 => {
                let stdin = stdin.map(|fd| libc::dup2(fd.as_raw_fd(), 0));
                for fd in stdin.map_or(0, |_| 1)..=LOG_FD {
                    libc::close(fd);
                }
                let log = log.filter(|fd| libc::dup2(fd.as_raw_fd(), LOG_FD) == LOG_FD);
                libc::fcntl(LOG_FD, libc::F_SETFD, libc::FD_CLOEXEC);
                let log = log.map(|_| OwnedFd::from_raw_fd(LOG_FD));
                closefrom(LOG_FD + 1);
                syslog::reopen_after_fork(log);
                libc::_exit(call())
            }
            pid => {
                new_child.relay_child(None, pid);
                Ok(pid)
            }
        }
    }
}

/// Replaces this process with the program at `path`, which gets `args` including `argv[0]`, the
/// additional `variables` and the descriptors `keep`.  Returns only on failure; the caller must
/// then close `keep`.
pub fn exec(
    path: &Path,
    args: &[OsString],
    variables: Vec<(String, String)>,
    keep: &[BorrowedFd<'_>],
) -> io::Error {
    let try_exec = || -> io::Result<std::convert::Infallible> {
        let path = CString::new(path.as_os_str().as_bytes())?;
        let args = args.iter().map(|arg| CString::new(arg.as_bytes()));
        let args = args.collect::<Result<Vec<_>, _>>()?;
        let added = variables.into_iter().map(|(n, v)| (n.into(), v.into()));
        let mut environment = Vec::new();
        for (name, value) in std::env::vars_os().chain(added) {
            environment.push(CString::new(
                [name.as_bytes(), b"=", value.as_bytes()].concat(),
            )?);
        }
        for fd in keep {
            fcntl(fd, FcntlArg::F_SETFD(FdFlag::empty()))?;
        }
        nix::unistd::execve(&path, &args, &environment).map_err(io::Error::from)
    };
    let Err(e) = try_exec();
    e
}

/// Returns the path of the running program.  OpenBSD knows only `argv[0]`, so there this fails if
/// that has no slash.  `std::env::current_exe` of Rust 1.100 panics there, unless the length of the
/// command line is a multiple of 8.
pub fn current_exe() -> io::Result<PathBuf> {
    if !cfg!(target_os = "openbsd") {
        return std::env::current_exe();
    }
    match std::env::args_os().next() {
        Some(name) if name.as_bytes().contains(&b'/') => std::fs::canonicalize(name),
        _ => Err(io::ErrorKind::NotFound.into()),
    }
}

/// Returns a descriptor that `exec` has kept open, set to close-on-exec.  Fails if it has that flag
/// already, and so was opened by this program or taken before.
pub fn take_inherited(fd: RawFd) -> io::Result<OwnedFd> {
    // SAFETY: fcntl on a number is harmless whether or not it is open.
    let flags = Errno::result(unsafe { libc::fcntl(fd, libc::F_GETFD) })?;
    if fd <= libc::STDERR_FILENO || flags & libc::FD_CLOEXEC != 0 {
        return Err(Errno::EBADF.into());
    }
    // SAFETY: the descriptor is open, and by the check above nothing else owns it.
    let fd = unsafe { OwnedFd::from_raw_fd(fd) };
    fcntl(&fd, FcntlArg::F_SETFD(FdFlag::FD_CLOEXEC))?;
    Ok(fd)
}

/// Removes a variable that `exec` has passed on from the environment, and returns its value.  Call
/// this only before the process has started a thread.
pub fn take_variable(name: &str) -> Option<String> {
    let value = std::env::var(name).ok()?;
    // SAFETY: the process is single-threaded.
    unsafe { std::env::remove_var(name) };
    Some(value)
}

/// Moves `fd` to a number of 10 or more, clear of those that a new child assigns with dup2(2).
fn move_up(fd: OwnedFd) -> io::Result<OwnedFd> {
    let moved = fcntl(&fd, FcntlArg::F_DUPFD_CLOEXEC(ERROR_FD + 5))?;
    // SAFETY: fcntl has just returned this descriptor, and nothing else owns it.
    Ok(unsafe { OwnedFd::from_raw_fd(moved) })
}

struct ChildFds {
    chan: RawFd,
    log: Option<RawFd>,
    error: RawFd,
    keep_stdio: bool,
}

/// Runs in a forked child: installs the channel and the log socket, closes the rest above stderr,
/// unblocks signals and executes `path`.  On failure it writes the errno to the error pipe.
///
/// # Safety
///
/// Call only in a newly forked child, with `path` and `argv` valid for execv(3).
unsafe fn child(fds: &ChildFds, path: *const c_char, argv: *const *const c_char) -> ! {
    // SAFETY: these calls are async-signal-safe and use valid memory.  The closed descriptors are
    // never used again, because this ends in exec or _exit.
    unsafe {
        let mut bad = libc::dup2(fds.error, ERROR_FD) < 0;
        bad |= libc::fcntl(ERROR_FD, libc::F_SETFD, libc::FD_CLOEXEC) < 0;
        bad |= libc::dup2(fds.chan, CHANNEL_FD) < 0;
        match fds.log {
            Some(log) => bad |= libc::dup2(log, LOG_FD) < 0,
            None => _ = libc::close(LOG_FD),
        }
        // Before any path lookup, which can block.
        closefrom(ERROR_FD + 1);
        if !fds.keep_stdio {
            let null = libc::open(c"/dev/null".as_ptr(), libc::O_RDWR | libc::O_CLOEXEC);
            for fd in 0..=1 {
                bad |= null < 0 || libc::dup2(null, fd) < 0;
            }
        }
        if !bad {
            let mut none: libc::sigset_t = std::mem::zeroed();
            libc::sigemptyset(&mut none);
            libc::sigprocmask(libc::SIG_SETMASK, &none, std::ptr::null_mut());
            libc::execv(path, argv);
        }
        let errno = Errno::last_raw().to_ne_bytes();
        libc::write(ERROR_FD, errno.as_ptr().cast(), errno.len());
        libc::_exit(1)
    }
}

/// A forked child that may not have executed its program yet.
pub struct PendingExec {
    pub pid: Pid,
    report: OwnedFd,
}

impl PendingExec {
    /// Reads the error pipe, which closes on a successful exec and otherwise delivers the errno.
    pub fn wait(self) -> io::Result<Pid> {
        let mut errno = Vec::new();
        File::from(self.report).read_to_end(&mut errno)?;
        if errno.is_empty() {
            return Ok(self.pid);
        }
        while waitpid(self.pid, None) == Err(Errno::EINTR) {}
        let errno = <[u8; 4]>::try_from(errno.as_slice()).unwrap_or_default();
        Err(io::Error::from_raw_os_error(c_int::from_ne_bytes(errno)))
    }
}

/// Whether the main thread has exited.  wait(2) does not report that while another thread blocks.
#[cfg(target_os = "linux")]
pub fn is_zombie(pid: libc::pid_t) -> bool {
    let stat = std::fs::read(format!("/proc/{pid}/stat")).unwrap_or_default();
    // `PID (name) state ...`; the name may have anything in it.
    let name_end = stat.iter().rposition(|b| *b == b')');
    name_end.is_some_and(|at| stat.get(at..).is_some_and(|rest| rest.starts_with(b") Z")))
}

/// On this system no thread outlives its process.
#[cfg(not(target_os = "linux"))]
pub fn is_zombie(_pid: libc::pid_t) -> bool {
    false
}

/// In a child, returns the channel to the parent, set to close-on-exec and nonblocking.  Call it
/// once, before opening anything else.
pub fn take_channel() -> io::Result<OwnedFd> {
    // SAFETY: fcntl on a number is harmless whether or not it is open.
    Errno::result(unsafe { libc::fcntl(CHANNEL_FD, libc::F_SETFD, libc::FD_CLOEXEC) })?;
    // SAFETY: the descriptor is open, and `spawn` passed it for this purpose.
    let fd = unsafe { OwnedFd::from_raw_fd(CHANNEL_FD) };
    let mode = SFlag::from_bits_truncate(fstat(&fd)?.st_mode);
    if mode & SFlag::S_IFMT != SFlag::S_IFSOCK {
        // It is not a channel, so it is not ours to close.
        std::mem::forget(fd);
        return Err(io::Error::from_raw_os_error(libc::ENOTSOCK));
    }
    let flags = OFlag::from_bits_retain(fcntl(&fd, FcntlArg::F_GETFL)?);
    fcntl(&fd, FcntlArg::F_SETFL(flags | OFlag::O_NONBLOCK))?;
    Ok(fd)
}

/// In a child, returns the log socket if `spawn` has passed one.  Call it once.
pub fn take_log() -> Option<OwnedFd> {
    // SAFETY: fcntl on a number is harmless whether or not it is open.
    Errno::result(unsafe { libc::fcntl(LOG_FD, libc::F_SETFD, libc::FD_CLOEXEC) }).ok()?;
    // SAFETY: the descriptor is open.
    let fd = unsafe { BorrowedFd::borrow_raw(LOG_FD) };
    let is_log = getsockopt(&fd, sockopt::SockType) == Ok(SockType::SeqPacket);
    // SAFETY: only `spawn` makes such a socket, and has passed it for this purpose.
    is_log.then(|| unsafe { OwnedFd::from_raw_fd(LOG_FD) })
}

/// Closes every descriptor from `low` upward.  It runs between fork and exec, so it allocates
/// nothing and takes no lock.
///
/// # Safety
///
/// The owners of those descriptors must never use them again.
unsafe fn closefrom(low: c_int) {
    #[cfg(target_os = "openbsd")]
    // SAFETY: guaranteed by the caller.
    unsafe {
        libc::closefrom(low);
    }
    #[cfg(not(target_os = "openbsd"))]
    // SAFETY: guaranteed by the caller.  Old C libraries have no wrapper for close_range.
    unsafe {
        let last = libc::c_uint::MAX;
        if libc::syscall(libc::SYS_close_range, low as libc::c_uint, last, 0) == 0 {
            return;
        }
        // A kernel before 5.9, or a filter without the call.
        let mut limit: libc::rlimit = std::mem::zeroed();
        libc::getrlimit(libc::RLIMIT_NOFILE, &mut limit);
        for fd in low..limit.rlim_cur.min(65536) as c_int {
            libc::close(fd);
        }
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;
    use std::process::{Command, Stdio};

    #[test]
    fn zombie() {
        let mut command = Command::new("cat");
        let mut child = command.stdin(Stdio::piped()).spawn().unwrap();
        let pid = libc::pid_t::try_from(child.id()).unwrap();
        assert!(!is_zombie(pid));
        drop(child.stdin.take());
        let end = std::time::Instant::now() + std::time::Duration::from_secs(60);
        while !is_zombie(pid) {
            assert!(std::time::Instant::now() < end);
            std::thread::yield_now();
        }
        assert!(child.wait().unwrap().success());
        assert!(!is_zombie(pid));
    }
}
