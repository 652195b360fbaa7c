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

//! Unix sockets between dfsd's processes: socket pairs, descriptor passing and peer credentials.
//! Received descriptors are close-on-exec.  A pipe serves as a flag that one process can clear.

use nix::errno::Errno;
use nix::fcntl::OFlag;
use nix::sys::socket::{self, AddressFamily, SockFlag, SockType, sockopt};
use std::io::{self, IoSlice, IoSliceMut};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd, RawFd};

/// Returns two connected stream sockets, close-on-exec and nonblocking.
pub fn socketpair() -> io::Result<(OwnedFd, OwnedFd)> {
    let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
    let pair = socket::socketpair(AddressFamily::Unix, SockType::Stream, None, flags);
    Ok(pair?)
}

/// Returns the reading and the writing end of a pipe, close-on-exec and nonblocking.
pub fn pipe() -> io::Result<(OwnedFd, OwnedFd)> {
    Ok(nix::unistd::pipe2(OFlag::O_CLOEXEC | OFlag::O_NONBLOCK)?)
}

/// Whether the writing end of an empty `pipe` is still open.
pub fn has_writer(pipe: BorrowedFd<'_>) -> bool {
    nix::unistd::read(pipe, &mut [0]) == Err(Errno::EAGAIN)
}

/// Whether the stream has ended.  This leaves any byte and descriptor in it.
pub fn is_at_end(socket: BorrowedFd<'_>) -> bool {
    let flags = socket::MsgFlags::MSG_PEEK | socket::MsgFlags::MSG_DONTWAIT;
    let peeked = socket::recv(socket.as_raw_fd(), &mut [0], flags);
    !matches!(peeked, Ok(1) | Err(Errno::EAGAIN))
}

/// Sets both socket buffers to `bytes`, or as near as allowed.  Linux lets root exceed its maximum
/// and caps others.  OpenBSD fails above its maximum, so the size is halved until accepted.
pub fn set_bufs(fd: BorrowedFd<'_>, mut bytes: usize) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    {
        let forced = socket::setsockopt(&fd, sockopt::SndBufForce, &bytes)
            .and_then(|()| socket::setsockopt(&fd, sockopt::RcvBufForce, &bytes));
        if forced.is_ok() {
            return Ok(());
        }
    }
    loop {
        let set = socket::setsockopt(&fd, sockopt::SndBuf, &bytes)
            .and_then(|()| socket::setsockopt(&fd, sockopt::RcvBuf, &bytes));
        match set {
            Err(nix::Error::ENOBUFS) if bytes > 1 => bytes /= 2,
            result => return Ok(result?),
        }
    }
}

/// listen(2) on a socket that dfsd has bound.  On Linux, SO_REUSEADDR was off until now, so that no
/// other user could bind the address; it is needed to listen despite lingering connections.
pub fn listen(fd: &impl AsFd) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    socket::setsockopt(fd, sockopt::ReuseAddr, &true)?;
    Ok(socket::listen(fd, socket::Backlog::MAXCONN)?)
}

/// The user and group of the process that connected or made the pair.
pub fn getpeereid(fd: BorrowedFd<'_>) -> io::Result<(u32, u32)> {
    #[cfg(target_os = "linux")]
    {
        let cred = socket::getsockopt(&fd, sockopt::PeerCredentials)?;
        Ok((cred.uid(), cred.gid()))
    }
    #[cfg(not(target_os = "linux"))]
    {
        let (uid, gid) = nix::unistd::getpeereid(fd)?;
        Ok((uid.as_raw(), gid.as_raw()))
    }
}

/// Room for one descriptor.  The union gives it the alignment of a header.
#[repr(C)]
union Control {
    bytes: [u8; 64],
    align: libc::cmsghdr,
}

const FD_LEN: u32 = std::mem::size_of::<RawFd>() as u32;

/// The size of a control message that carries one descriptor, with its padding.
fn cmsg_space() -> usize {
    // SAFETY: pure arithmetic.
    unsafe { libc::CMSG_SPACE(FD_LEN) as usize }
}

/// Calls sendmsg(2) once.  The descriptor travels with the first byte.
pub fn send(
    socket: BorrowedFd<'_>,
    iov: &[IoSlice<'_>],
    fd: Option<BorrowedFd<'_>>,
) -> io::Result<usize> {
    let mut control = Control { bytes: [0; 64] };
    // SAFETY: all zeros is a valid msghdr; private fields make a literal impossible.
    let mut msg: libc::msghdr = unsafe { std::mem::zeroed() };
    msg.msg_iov = iov.as_ptr() as *mut libc::iovec;
    msg.msg_iovlen = iov.len() as _;
    if let Some(fd) = fd {
        msg.msg_control = std::ptr::addr_of_mut!(control).cast();
        msg.msg_controllen = cmsg_space() as _;
        // SAFETY: msg_control points to 64 aligned bytes, of which CMSG_SPACE(4) <= 64 are
        // declared, so CMSG_FIRSTHDR is not null and header and data lie inside.
        unsafe {
            let cmsg = libc::CMSG_FIRSTHDR(&msg);
            (*cmsg).cmsg_level = libc::SOL_SOCKET;
            (*cmsg).cmsg_type = libc::SCM_RIGHTS;
            (*cmsg).cmsg_len = libc::CMSG_LEN(FD_LEN) as _;
            let data = libc::CMSG_DATA(cmsg).cast::<RawFd>();
            data.write_unaligned(fd.as_raw_fd());
        }
    }
    let flags = libc::MSG_NOSIGNAL | libc::MSG_DONTWAIT;
    // SAFETY: IoSlice has the layout of iovec; all buffers outlive the call.
    let n = Errno::result(unsafe { libc::sendmsg(socket.as_raw_fd(), &msg, flags) })?;
    Ok(n as usize)
}

/// Calls recvmsg(2) once; 0 bytes means end of stream.  With `want_fd`, the first descriptor
/// received is returned and any others are closed; without it, the kernel drops them.  Never blocks.
pub fn recv(
    socket: BorrowedFd<'_>,
    iov: &mut [IoSliceMut<'_>],
    want_fd: bool,
) -> io::Result<(usize, Option<OwnedFd>)> {
    let mut control = Control { bytes: [0; 64] };
    // SAFETY: as in send().
    let mut msg: libc::msghdr = unsafe { std::mem::zeroed() };
    msg.msg_iov = iov.as_mut_ptr().cast();
    msg.msg_iovlen = iov.len() as _;
    if want_fd {
        msg.msg_control = std::ptr::addr_of_mut!(control).cast();
        msg.msg_controllen = cmsg_space() as _;
    }
    let flags = libc::MSG_CMSG_CLOEXEC | libc::MSG_DONTWAIT;
    // SAFETY: IoSliceMut has the layout of iovec; all buffers outlive the call.
    let n = Errno::result(unsafe { libc::recvmsg(socket.as_raw_fd(), &mut msg, flags) })?;
    let fd = if want_fd { take_fd(&msg) } else { None };
    Ok((n as usize, fd))
}

/// Takes every descriptor out of a received control buffer; keeps the first.
/// There can be more than one even in this small buffer, because of padding.
fn take_fd(msg: &libc::msghdr) -> Option<OwnedFd> {
    let mut kept = None;
    // SAFETY: the kernel has filled msg_control and set msg_controllen to what
    // it wrote; the CMSG macros stay within that.  Each descriptor in an
    // SCM_RIGHTS message is new in this process and owned by nobody else.
    unsafe {
        let mut cmsg = libc::CMSG_FIRSTHDR(msg);
        while !cmsg.is_null() {
            if (*cmsg).cmsg_level == libc::SOL_SOCKET && (*cmsg).cmsg_type == libc::SCM_RIGHTS {
                let len = ((*cmsg).cmsg_len as usize).saturating_sub(libc::CMSG_LEN(0) as usize);
                let data = libc::CMSG_DATA(cmsg).cast::<RawFd>();
                for i in 0..len / FD_LEN as usize {
                    let fd = OwnedFd::from_raw_fd(data.add(i).read_unaligned());
                    kept.get_or_insert(fd);
                }
            }
            cmsg = libc::CMSG_NXTHDR(msg, cmsg);
        }
    }
    kept
}
