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

//! Creates bound sockets, close-on-exec and nonblocking.  The parent binds them as root, and the
//! process that receives one calls listen(2).

use libc::c_int;
use nix::errno::Errno;
use nix::ifaddrs::{InterfaceAddress, getifaddrs};
use nix::net::if_::if_nametoindex;
use nix::sys::socket::{
    AddressFamily, SockFlag, SockType, SockaddrStorage, UnixAddr, bind, setsockopt, socket, sockopt,
};
use nix::sys::stat::{Mode, umask};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::Path;

fn new_socket(family: AddressFamily, kind: SockType) -> io::Result<OwnedFd> {
    let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
    Ok(socket(family, kind, flags, None)?)
}

/// Binds a TCP socket.  A listener blocks the address; lingering connections do not.
pub fn tcp(addr: SocketAddr) -> io::Result<OwnedFd> {
    let family = match addr {
        SocketAddr::V4(_) => AddressFamily::Inet,
        SocketAddr::V6(_) => AddressFamily::Inet6,
    };
    let fd = new_socket(family, SockType::Stream)?;
    setsockopt(&fd, sockopt::ReuseAddr, &true)?;
    bind(fd.as_raw_fd(), &SockaddrStorage::from(addr))?;
    // Until listen(2), Linux would let any user bind the same address and listen first.
    #[cfg(target_os = "linux")]
    setsockopt(&fd, sockopt::ReuseAddr, &false)?;
    Ok(fd)
}

/// Returns a UDP socket that has joined `group`, and sends, on the interface with the address `own`
/// (the kernel's choice if unspecified).  Several nodes on one machine can share the port.
pub fn multicast(group: IpAddr, port: u16, own: IpAddr) -> io::Result<OwnedFd> {
    let (family, any) = match group {
        IpAddr::V4(_) => (AddressFamily::Inet, IpAddr::V4(Ipv4Addr::UNSPECIFIED)),
        IpAddr::V6(_) => (AddressFamily::Inet6, IpAddr::V6(Ipv6Addr::UNSPECIFIED)),
    };
    let fd = new_socket(family, SockType::Datagram)?;
    setsockopt(&fd, sockopt::ReusePort, &true)?;
    let addr = SockaddrStorage::from(SocketAddr::new(any, port));
    bind(fd.as_raw_fd(), &addr)?;
    let socket = UdpSocket::from(fd);
    match (group, own) {
        (IpAddr::V4(group), IpAddr::V4(own)) if !own.is_unspecified() => {
            socket.join_multicast_v4(&group, &own)?;
            let own = libc::in_addr {
                s_addr: u32::from(own).to_be(),
            };
            send_from(&socket, libc::IPPROTO_IP, libc::IP_MULTICAST_IF, own)?;
        }
        (IpAddr::V4(group), _) => socket.join_multicast_v4(&group, &Ipv4Addr::UNSPECIFIED)?,
        (IpAddr::V6(group), own) => {
            let index = interface(own)?;
            socket.join_multicast_v6(&group, index)?;
            send_from(&socket, libc::IPPROTO_IPV6, libc::IPV6_MULTICAST_IF, index)?;
        }
    }
    Ok(socket.into())
}

/// Returns the index of the interface with the IPv6 address `own`, or 0 if there is none.
fn interface(own: IpAddr) -> io::Result<libc::c_uint> {
    let has_addr = |found: &InterfaceAddress| {
        let addr = found.address.as_ref();
        match (addr.and_then(SockaddrStorage::as_sockaddr_in6), own) {
            (Some(addr), IpAddr::V6(own)) => addr.ip() == own,
            _ => false,
        }
    };
    match getifaddrs()?.find(has_addr) {
        Some(found) => Ok(if_nametoindex(found.interface_name.as_str())?),
        None => Ok(0),
    }
}

/// Sets the outgoing multicast interface.  `T` must be the type that `option` takes.
fn send_from<T>(socket: &UdpSocket, level: c_int, option: c_int, interface: T) -> io::Result<()> {
    let value = &raw const interface;
    let len = size_of::<T>() as libc::socklen_t;
    // SAFETY: the kernel reads `interface`, which outlives the call, and checks its length.
    let set = unsafe { libc::setsockopt(socket.as_raw_fd(), level, option, value.cast(), len) };
    Errno::result(set)?;
    Ok(())
}

/// Binds a Unix socket, which has `mode` from its creation.
pub fn unix(path: &Path, mode: u32) -> io::Result<OwnedFd> {
    let addr = UnixAddr::new(path)?;
    let fd = new_socket(AddressFamily::Unix, SockType::Stream)?;
    let before = umask(Mode::from_bits_truncate(!mode as libc::mode_t & 0o777));
    let bound = bind(fd.as_raw_fd(), &addr);
    umask(before);
    bound?;
    Ok(fd)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;
    use std::os::unix::net::UnixStream;

    #[test]
    fn binding_a_used_port_fails() {
        let first = tcp("127.0.0.1:0".parse().unwrap()).unwrap();
        nix::sys::socket::listen(&first, nix::sys::socket::Backlog::MAXCONN).unwrap();
        let listener = std::net::TcpListener::from(first);
        let err = tcp(listener.local_addr().unwrap()).unwrap_err();
        assert_eq!(err.raw_os_error(), Some(libc::EADDRINUSE));
    }

    #[test]
    fn connect_is_refused_before_listen() {
        let path = std::env::temp_dir().join(format!("dfsd-bind.{}", std::process::id()));
        let fd = unix(&path, 0o600).unwrap();
        let mode = std::fs::metadata(&path).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        let err = UnixStream::connect(&path).unwrap_err();
        assert_eq!(err.raw_os_error(), Some(libc::ECONNREFUSED));
        let err = unix(&path, 0o600).unwrap_err();
        assert_eq!(err.raw_os_error(), Some(libc::EADDRINUSE));
        drop(fd);
        std::fs::remove_file(&path).unwrap();
    }
}
