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

//! The diverted functions.  The linker sends calls here (`--wrap`); regress/sim/build.rs takes
//! their names from the lines that begin with `wrap fn`.
//!
//! SAFETY, for the whole file: each function reads and writes through its pointers only what its
//! manual page says that the original does.  The calling conventions of 64-bit Linux pass variadic
//! integers like fixed ones.

#![allow(unsafe_op_in_unsafe_fn)]

use super::thread::{self, Routine};
use super::{Call, FileCall, Outcome, Real, SocketCall, Timeout};
use super::{FIRST_VIRTUAL, direct, emulate, handle, is_diverted};
use libc::{epoll_event, iovec, msghdr, pollfd, pthread_attr_t, pthread_t, timespec};
use std::ffi::{CStr, OsStr, c_char, c_int, c_void};
use std::io::{IoSlice, IoSliceMut};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::slice::{from_raw_parts, from_raw_parts_mut};
use std::sync::atomic::AtomicU32;
use std::time::Duration;

/// Each body evaluates to an `Outcome`, and can make the original call through `$real`.
macro_rules! wrappers {
    ($real:ident; $(wrap fn $name:ident($($arg:ident: $ty:ty),*) -> $ret:ty $body:block)*) => {$(
        #[unsafe(export_name = concat!("__wrap_", stringify!($name)))]
        #[allow(unused_variables)]
        unsafe extern "C" fn $name($($arg: $ty),*) -> $ret {
            unsafe extern "C" {
                #[link_name = concat!("__real_", stringify!($name))]
                fn original($($arg: $ty),*) -> $ret;
            }
            if !is_diverted() {
                return original($($arg),*);
            }
            let $real: Real<'_> = &|| match original($($arg),*) {
                -1 => Err(*libc::__errno_location()),
                value => Ok(value as usize),
            };
            let body = || -> Outcome { $body };
            body().unwrap_or_else(|errno| {
                *libc::__errno_location() = errno;
                usize::MAX
            }) as $ret
        }
    )*};
}

// Time, threads and processes.
wrappers! { real;
    wrap fn clock_gettime(clock: c_int, out: *mut timespec) -> c_int {
        let nanos = emulate(Call::Clock(clock))? as i64;
        out.write(timespec { tv_sec: nanos / 1_000_000_000, tv_nsec: nanos % 1_000_000_000 });
        Ok(0)
    }
    wrap fn clock_nanosleep(clock: c_int, flags: c_int, at: *const timespec, left: usize) -> c_int {
        emulate(Call::Sleep(timeout(at, flags & libc::TIMER_ABSTIME != 0)))
    }
    wrap fn nanosleep(time: *const timespec, left: usize) -> c_int {
        emulate(Call::Sleep(timeout(time, false)))
    }
    wrap fn sched_yield() -> c_int {
        emulate(Call::Sleep(Timeout::After(Duration::from_micros(5))))
    }
    wrap fn syscall(n: i64, a: usize, b: usize, c: usize, d: usize, e: usize, f: usize) -> i64 {
        match (n, b as c_int & !libc::FUTEX_PRIVATE_FLAG) {
            (libc::SYS_getrandom, _) => Ok(getrandom(a as _, b, 0) as usize),
            (libc::SYS_futex, libc::FUTEX_WAKE) => emulate(Call::FutexWake(a, c as u32 as usize)),
            (libc::SYS_futex, op @ (libc::FUTEX_WAIT | libc::FUTEX_WAIT_BITSET)) => {
                let timeout = timeout(d as _, op == libc::FUTEX_WAIT_BITSET);
                emulate(Call::FutexWait(AtomicU32::from_ptr(a as _), c as u32, timeout))
            }
            _ => real(),
        }
    }
    wrap fn pthread_create(
        out: *mut pthread_t, attr: *const pthread_attr_t, routine: Routine, arg: *mut c_void
    ) -> c_int {
        Ok(thread::create(out, attr, routine, arg) as usize)
    }
    wrap fn pthread_join(thread: pthread_t, result: usize) -> c_int {
        handle(Call::Join(thread), real)
    }
    wrap fn getpid() -> c_int { emulate(Call::Pid) }
    wrap fn exit(status: c_int) -> c_int { emulate(Call::Exit(None)).and(real()) }
    // std::process::exit calls this instead of exit(3) on every thread but the first.
    wrap fn pause() -> c_int { emulate(Call::Exit(None)) }
    // These would affect the other simulated processes.
    wrap fn signal(number: c_int, handler: usize) -> isize { Ok(libc::SIG_DFL) }
    wrap fn malloc_trim(pad: usize) -> c_int { Ok(0) }
}

// Descriptors of any kind.
wrappers! { real;
    wrap fn close(fd: c_int) -> c_int { handle(Call::Close(fd), real) }
    wrap fn fcntl(fd: c_int, command: c_int, arg: usize) -> c_int {
        match command {
            libc::F_DUPFD_CLOEXEC => emulate(Call::Dup(fd)),
            _ if fd < FIRST_VIRTUAL => real(),
            libc::F_GETFL => Ok(libc::O_NONBLOCK as usize),
            libc::F_SETFL => net(SocketCall::SetNonblocking(fd, is_nonblocking(arg as c_int))),
            _ => Ok(0),
        }
    }
    wrap fn ioctl(fd: c_int, request: u64, arg: *const c_int) -> c_int {
        match request {
            libc::FIONBIO if fd >= FIRST_VIRTUAL => net(SocketCall::SetNonblocking(fd, *arg != 0)),
            _ => real(),
        }
    }
    wrap fn read(fd: c_int, buf: *mut u8, len: usize) -> isize {
        match fd {
            FIRST_VIRTUAL.. => receive(fd, buf, len, 0),
            _ => file(FileCall::Read(fd), real),
        }
    }
    wrap fn write(fd: c_int, buf: *const u8, len: usize) -> isize {
        match fd {
            2 => emulate(Call::Stderr(from_raw_parts(buf, len))),
            _ => write_next(fd, &[IoSlice::new(from_raw_parts(buf, len))], real),
        }
    }
    wrap fn writev(fd: c_int, iov: *const iovec, count: c_int) -> isize {
        write_next(fd, from_raw_parts(iov.cast(), count as usize), real)
    }
}

// Sockets.
wrappers! { real;
    wrap fn socket(family: c_int, kind: c_int, protocol: c_int) -> c_int {
        net(SocketCall::Create { is_nonblocking: is_nonblocking(kind) })
    }
    wrap fn socketpair(family: c_int, kind: c_int, protocol: c_int, fds: *mut [c_int; 2]) -> c_int {
        net(SocketCall::Pair { is_nonblocking: is_nonblocking(kind), fds: &mut *fds })
    }
    wrap fn pipe2(fds: *mut [c_int; 2], flags: c_int) -> c_int {
        net(SocketCall::Pair { is_nonblocking: is_nonblocking(flags), fds: &mut *fds })
    }
    wrap fn bind(fd: c_int, addr: *const u8, len: u32) -> c_int {
        net(SocketCall::Bind(fd, from_raw_parts(addr, len as usize)))
    }
    wrap fn listen(fd: c_int, backlog: c_int) -> c_int { Ok(0) }
    wrap fn connect(fd: c_int, addr: *const u8, len: u32) -> c_int {
        net(SocketCall::Connect(fd, from_raw_parts(addr, len as usize)))
    }
    wrap fn accept4(fd: c_int, addr: *mut u8, len: *mut u32, flags: c_int) -> c_int {
        let mut from = Vec::new();
        let accepted = net(SocketCall::Accept(fd, &mut from))?;
        addr.copy_from(from.as_ptr(), from.len().min(*len as usize));
        len.write(from.len() as u32);
        Ok(accepted)
    }
    wrap fn shutdown(fd: c_int, how: c_int) -> c_int { net(SocketCall::Shutdown(fd, how)) }
    wrap fn setsockopt(fd: c_int, level: c_int, name: c_int, value: usize, len: u32) -> c_int {
        match (level, name) {
            (libc::SOL_SOCKET, libc::SO_LINGER) => net(SocketCall::SetZeroLinger(fd)),
            _ => Ok(0),
        }
    }
    wrap fn getsockopt(fd: c_int, level: c_int, name: c_int, out: *mut u8, len: *mut u32) -> c_int {
        // For SO_PEERCRED, zeros mean root.
        out.write_bytes(0, *len as usize);
        if (level, name) == (libc::SOL_SOCKET, libc::SO_ERROR) {
            out.cast::<c_int>().write(net(SocketCall::TakeError(fd))? as c_int);
        }
        Ok(0)
    }
    wrap fn send(fd: c_int, buf: *const u8, len: usize, flags: c_int) -> isize {
        write_next(fd, &[IoSlice::new(from_raw_parts(buf, len))], real)
    }
    wrap fn recv(fd: c_int, buf: *mut u8, len: usize, flags: c_int) -> isize {
        receive(fd, buf, len, flags)
    }
    wrap fn sendmsg(fd: c_int, msg: *const msghdr, flags: c_int) -> isize {
        let data = from_raw_parts((*msg).msg_iov.cast(), (*msg).msg_iovlen);
        let control = libc::CMSG_FIRSTHDR(msg);
        let passed = (!control.is_null()).then(|| *libc::CMSG_DATA(control).cast());
        net(SocketCall::Send { fd, data, passed })
    }
    wrap fn recvmsg(fd: c_int, msg: *mut msghdr, flags: c_int) -> isize {
        let data = from_raw_parts_mut((*msg).msg_iov.cast(), (*msg).msg_iovlen);
        let control = libc::CMSG_FIRSTHDR(msg);
        let mut passed = None;
        let len = net(SocketCall::Receive { fd, data, flags, passed: &mut passed })?;
        (*msg).msg_controllen = 0;
        match passed {
            Some(passed) if control.is_null() => _ = close(passed),
            Some(passed) => {
                (*control).cmsg_level = libc::SOL_SOCKET;
                (*control).cmsg_type = libc::SCM_RIGHTS;
                (*control).cmsg_len = libc::CMSG_LEN(size_of::<c_int>() as u32) as usize;
                libc::CMSG_DATA(control).cast::<c_int>().write(passed);
                (*msg).msg_controllen = (*control).cmsg_len;
            }
            None => {}
        }
        Ok(len)
    }
    wrap fn poll(fds: *mut pollfd, count: usize, ms: c_int) -> c_int {
        net(SocketCall::Poll(from_raw_parts_mut(fds, count), millis(ms)))
    }
    wrap fn eventfd(value: u32, flags: c_int) -> c_int { net(SocketCall::CreateEvent) }
    wrap fn epoll_create1(flags: c_int) -> c_int { net(SocketCall::CreateEpoll) }
    wrap fn epoll_ctl(epoll: c_int, op: c_int, fd: c_int, event: *const epoll_event) -> c_int {
        let token = (op != libc::EPOLL_CTL_DEL).then(|| (*event).u64);
        net(SocketCall::Watch { epoll, fd, token })
    }
    wrap fn epoll_wait(epoll: c_int, out: *mut epoll_event, max: c_int, ms: c_int) -> c_int {
        let mut ready = Vec::new();
        let max = max as usize;
        net(SocketCall::EpollWait { epoll, max, events: &mut ready, timeout: millis(ms) })?;
        ready.truncate(max);
        for (i, &(u64, events)) in ready.iter().enumerate() {
            out.add(i).write(epoll_event { events, u64 });
        }
        Ok(ready.len())
    }
}

// Files.  Rust calls the names that end in 64, and LMDB those that do not.
wrappers! { real;
    wrap fn open(name: *const c_char, flags: c_int, mode: u32) -> c_int {
        file(FileCall::Open(path(name), flags), real)
    }
    wrap fn open64(name: *const c_char, flags: c_int, mode: u32) -> c_int {
        file(FileCall::Open(path(name), flags), real)
    }
    wrap fn mkdir(name: *const c_char, mode: u32) -> c_int {
        file(FileCall::MakeDir(path(name)), real)
    }
    wrap fn rmdir(name: *const c_char) -> c_int { file(FileCall::Remove(path(name)), real) }
    wrap fn unlink(name: *const c_char) -> c_int { file(FileCall::Remove(path(name)), real) }
    wrap fn unlinkat(dir: c_int, name: *const c_char, flags: c_int) -> c_int {
        let dir = if dir == libc::AT_FDCWD { ".".into() } else { format!("/proc/self/fd/{dir}") };
        file(FileCall::Remove(&Path::new(&dir).join(path(name))), real)
    }
    wrap fn rename(from: *const c_char, to: *const c_char) -> c_int {
        file(FileCall::Rename(path(from), path(to)), real)
    }
    wrap fn pread64(fd: c_int, buf: usize, len: usize, at: usize) -> isize {
        file(FileCall::Read(fd), real)
    }
    wrap fn pwrite(fd: c_int, buf: usize, len: usize, at: usize) -> isize {
        file(FileCall::Write(fd, at, len), real)
    }
    wrap fn pwrite64(fd: c_int, buf: usize, len: usize, at: usize) -> isize {
        file(FileCall::Write(fd, at, len), real)
    }
    wrap fn pwritev(fd: c_int, iov: *const iovec, count: c_int, at: usize) -> isize {
        let len = from_raw_parts(iov, count as usize).iter().map(|part| part.iov_len).sum();
        file(FileCall::Write(fd, at, len), real)
    }
    wrap fn fallocate(fd: c_int, mode: c_int, at: usize, len: usize) -> c_int {
        match mode & libc::FALLOC_FL_PUNCH_HOLE {
            0 => file(FileCall::Allocate(fd, at, len), real),
            _ => file(FileCall::Punch(fd, at, len), real),
        }
    }
    wrap fn ftruncate(fd: c_int, len: usize) -> c_int { file(FileCall::Truncate(fd, len), real) }
    wrap fn ftruncate64(fd: c_int, len: usize) -> c_int { file(FileCall::Truncate(fd, len), real) }
    wrap fn fsync(fd: c_int) -> c_int { file(FileCall::Sync(fd), real) }
    wrap fn fdatasync(fd: c_int) -> c_int { file(FileCall::Sync(fd), real) }
    wrap fn statvfs(name: usize, out: *mut libc::statvfs) -> c_int { space(out) }
    wrap fn fstatvfs(fd: c_int, out: *mut libc::statvfs) -> c_int { space(out) }
}

/// Replaced instead of wrapped, because the crate getrandom looks it up with dlsym(3).
#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(buf: *mut u8, len: usize, flags: u32) -> isize {
    if len == 0 || !is_diverted() {
        return direct(|| libc::syscall(libc::SYS_getrandom, buf, len, flags)) as isize;
    }
    emulate(Call::Random(from_raw_parts_mut(buf, len))).map_or(-1, |len| len as isize)
}

fn net(call: SocketCall<'_, '_>) -> Outcome {
    emulate(Call::Socket(call))
}

fn file(call: FileCall<'_>, real: Real<'_>) -> Outcome {
    handle(Call::File(call), real)
}

fn is_nonblocking(flags: c_int) -> bool {
    flags & libc::O_NONBLOCK != 0
}

fn millis(ms: c_int) -> Timeout {
    u64::try_from(ms).map_or(Timeout::Never, |ms| {
        Timeout::After(Duration::from_millis(ms))
    })
}

unsafe fn timeout(time: *const timespec, is_absolute: bool) -> Timeout {
    match time
        .as_ref()
        .map(|t| Duration::new(t.tv_sec as u64, t.tv_nsec as u32))
    {
        None => Timeout::Never,
        Some(time) if is_absolute => Timeout::At(time),
        Some(time) => Timeout::After(time),
    }
}

unsafe fn path<'a>(name: *const c_char) -> &'a Path {
    Path::new(OsStr::from_bytes(CStr::from_ptr(name).to_bytes()))
}

unsafe fn receive(fd: c_int, buf: *mut u8, len: usize, flags: c_int) -> Outcome {
    let data = &mut [IoSliceMut::new(from_raw_parts_mut(buf, len))];
    let passed = &mut None;
    net(SocketCall::Receive {
        fd,
        data,
        flags,
        passed,
    })
}

/// Writes to a socket, or at the position of a file.
unsafe fn write_next(fd: c_int, data: &[IoSlice<'_>], real: Real<'_>) -> Outcome {
    if fd >= FIRST_VIRTUAL {
        return net(SocketCall::Send {
            fd,
            data,
            passed: None,
        });
    }
    let appends = libc::fcntl(fd, libc::F_GETFL) & libc::O_APPEND != 0;
    let at = libc::lseek(
        fd,
        0,
        if appends {
            libc::SEEK_END
        } else {
            libc::SEEK_CUR
        },
    );
    let len = data.iter().map(|part| part.len()).sum();
    file(FileCall::Write(fd, at as usize, len), real)
}

unsafe fn space(out: *mut libc::statvfs) -> Outcome {
    const BLOCK: u64 = 4096;
    let (total, free) = &mut Default::default();
    emulate(Call::File(FileCall::Space { total, free }))?;
    let mut st: libc::statvfs = std::mem::zeroed();
    st.f_bsize = BLOCK;
    st.f_frsize = BLOCK;
    [st.f_blocks, st.f_bfree, st.f_bavail] =
        [total.bytes, free.bytes, free.bytes].map(|n| n / BLOCK);
    st.f_files = total.inodes;
    st.f_ffree = free.inodes;
    st.f_favail = free.inodes;
    out.write(st);
    Ok(0)
}
