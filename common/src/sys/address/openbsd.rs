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

//! The addresses of an interface on OpenBSD.  `add`, `extend` and `remove` make only calls on a
//! socket, because a waiting mount can block exec(2) and getifaddrs(3) (src/kernel_locks.rs).

use super::is_usable;
use nix::errno::Errno;
use nix::sys::socket::{
    AddressFamily, LinkAddr, SockFlag, SockType, SockaddrIn, SockaddrIn6, socket,
};
use std::ffi::{c_int, c_ulong};
use std::fs::{self, File};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddrV4, SocketAddrV6};
use std::os::fd::AsRawFd;
use std::path::PathBuf;
use std::time::Duration;

unsafe extern "C" {
    safe fn getrtable() -> c_int;
}

/// From <sys/sockio.h> and <netinet6/in6_var.h>, without the size of the argument.  The first two
/// are SIOCAIFADDR_IN6 and SIOCDIFADDR_IN6 with the structures for IPv6.
const SIOCAIFADDR: c_ulong = 0x8000_691a;
const SIOCDIFADDR: c_ulong = 0x8000_6919;
const SIOCGIFRDOMAIN: c_ulong = 0xc000_69a0;
const ND6_INFINITE_LIFETIME: u32 = u32::MAX;

/// The argument of each request: the name of the interface, and the rest of the C structure.
#[repr(C)]
struct Request<T> {
    name: [u8; libc::IFNAMSIZ],
    body: T,
}

/// The rest of struct in_aliasreq.
#[repr(C)]
struct Alias {
    address: SockaddrIn,
    broadcast: [u8; 16],
    mask: SockaddrIn,
}

/// The rest of struct in6_aliasreq.  The kernel computes `expiry` from the two lifetimes.
#[repr(C)]
struct Alias6 {
    address: SockaddrIn6,
    destination: [u8; 28],
    mask: SockaddrIn6,
    flags: c_int,
    expiry: [i64; 2],
    valid_seconds: u32,
    preferred_seconds: u32,
}

/// The rest of struct in6_ifreq, whose union also has room for statistics.
#[repr(C)]
struct Address6 {
    address: SockaddrIn6,
    unused: [u8; 244],
}

// The size is part of the request's number.
const _: () = assert!(size_of::<Request<SockaddrIn>>() == 32);
const _: () = assert!(size_of::<Request<Alias>>() == 64);
const _: () = assert!(size_of::<Request<Alias6>>() == 128);
const _: () = assert!(size_of::<Request<Address6>>() == 288);

/// Makes a request about `interface`, and returns the body as the kernel has left it.
fn ioctl<T>(family: AddressFamily, interface: &str, number: c_ulong, body: T) -> nix::Result<T> {
    let mut name = [0; libc::IFNAMSIZ];
    let (terminated, _) = name.split_at_mut(libc::IFNAMSIZ - 1);
    let used = terminated.get_mut(..interface.len()).ok_or(Errno::ENXIO)?;
    used.copy_from_slice(interface.as_bytes());
    let mut request = Request { name, body };
    let number = number | (size_of::<Request<T>>() as c_ulong) << 16;
    let fd = socket(family, SockType::Datagram, SockFlag::SOCK_CLOEXEC, None)?;
    // SAFETY: the kernel copies only as many bytes as the number says, and each body is integers.
    Errno::result(unsafe { libc::ioctl(fd.as_raw_fd(), number, &raw mut request) })?;
    Ok(request.body)
}

fn sockaddr(ip: Ipv4Addr) -> SockaddrIn {
    SocketAddrV4::new(ip, 0).into()
}

fn sockaddr6(ip: Ipv6Addr) -> SockaddrIn6 {
    SocketAddrV6::new(ip, 0, 0, 0).into()
}

/// Adds an address, which stays until it is removed.  An IPv6 address is marked as deprecated.  The
/// kernel announces an IPv4 address, even if the interface has it already (in_ifinit).
pub fn add(interface: &str, ip: IpAddr, prefix: u8, _lifetime: Duration) -> io::Result<()> {
    let added = match ip {
        IpAddr::V4(ip) => {
            let alias = Alias {
                address: sockaddr(ip),
                broadcast: [0; _],
                mask: sockaddr((!u32::MAX.unbounded_shr(prefix.into())).into()),
            };
            ioctl(AddressFamily::Inet, interface, SIOCAIFADDR, alias).map(drop)
        }
        IpAddr::V6(ip) => {
            let alias = Alias6 {
                address: sockaddr6(ip),
                destination: [0; _],
                mask: sockaddr6((!u128::MAX.unbounded_shr(prefix.into())).into()),
                flags: 0,
                expiry: [0; _],
                valid_seconds: ND6_INFINITE_LIFETIME,
                preferred_seconds: 0,
            };
            ioctl(AddressFamily::Inet6, interface, SIOCAIFADDR, alias).map(drop)
        }
    };
    match added {
        Err(Errno::ENXIO) => Err(io::Error::other(format!("{interface}: no such interface"))),
        added => Ok(added?),
    }
}

/// Restores an address that another program has removed.
pub fn extend(interface: &str, ip: IpAddr, prefix: u8, lifetime: Duration) -> io::Result<()> {
    if is_usable(ip) {
        return Ok(());
    }
    add(interface, ip, prefix, lifetime)
}

/// Removes an address.  It is no error if the address or its interface is gone.
pub fn remove(interface: &str, ip: IpAddr) -> io::Result<()> {
    let removed = match ip {
        IpAddr::V4(ip) => {
            ioctl(AddressFamily::Inet, interface, SIOCDIFADDR, sockaddr(ip)).map(drop)
        }
        IpAddr::V6(ip) => {
            let body = Address6 {
                address: sockaddr6(ip),
                unused: [0; _],
            };
            ioctl(AddressFamily::Inet6, interface, SIOCDIFADDR, body).map(drop)
        }
    };
    match removed {
        Err(Errno::EADDRNOTAVAIL | Errno::ENXIO) => Ok(()),
        removed => Ok(removed?),
    }
}

/// The file which records that dfsd has added `ip`.  rc(8) empties the directory at boot.
fn marker(ip: IpAddr) -> PathBuf {
    format!("/var/run/dfsd.address.{}.{ip}", getrtable()).into()
}

/// Records for later processes whether `ip` is an address that dfsd has added.
pub fn mark(ip: IpAddr, is_added: bool) -> io::Result<()> {
    let path = marker(ip);
    let done = if is_added {
        File::create(&path).map(drop)
    } else {
        fs::remove_file(&path)
    };
    match done {
        Err(e) if !is_added && e.kind() == io::ErrorKind::NotFound => Ok(()),
        done => done.map_err(|e| io::Error::other(format!("{}: {e}", path.display()))),
    }
}

/// Whether `remove` may be called for an address that this process has not added.
pub fn may_remove(ip: IpAddr) -> bool {
    marker(ip).exists()
}

/// Whether `interface` is in the routing domain of this process: getifaddrs(3) lists all.
pub fn is_in_own_domain(interface: &str) -> bool {
    let table = getrtable();
    let mib = [
        libc::CTL_NET,
        libc::PF_ROUTE,
        0,
        0,
        libc::NET_RT_TABLE,
        table,
    ];
    // struct rt_tableinfo: the table and its domain.  A failure leaves domain 0.
    let mut info = [0u16; 2];
    let mut size = size_of_val(&info);
    // SAFETY: `mib` has 6 elements, and the kernel writes at most `size` bytes.
    unsafe {
        let old = (&raw mut info).cast();
        libc::sysctl(mib.as_ptr(), 6, old, &mut size, std::ptr::null_mut(), 0);
    }
    let [_, own] = info;
    let body: [c_int; 4] = [0; _];
    ioctl(AddressFamily::Inet, interface, SIOCGIFRDOMAIN, body)
        .is_ok_and(|[domain, ..]| domain == c_int::from(own))
}

pub fn hardware_length(link: &LinkAddr) -> usize {
    link.alen()
}

/// Does nothing: `add` makes the announcement.
pub fn send_gratuitous_arp(_: &LinkAddr, _: Ipv4Addr) -> io::Result<()> {
    Ok(())
}
