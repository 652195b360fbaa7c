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

//! The IP addresses of services: adding and removing them, and telling the neighbours.  Nothing
//! here reads from the network.

#[cfg_attr(not(target_os = "openbsd"), path = "address/linux.rs")]
#[cfg_attr(target_os = "openbsd", path = "address/openbsd.rs")]
mod os;

use nix::ifaddrs::{InterfaceAddress, getifaddrs};
use nix::net::if_::if_nametoindex;
use nix::sys::socket::{
    AddressFamily, LinkAddr, MsgFlags, SockFlag, SockProtocol, SockType, SockaddrIn6,
    SockaddrStorage, sendto, setsockopt, socket, sockopt,
};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddrV6, UdpSocket};
use std::os::fd::AsRawFd;

pub use os::{add, extend, mark, may_remove, remove};

/// The IP address in `addr`, if it is one.
fn ip_of(addr: Option<SockaddrStorage>) -> Option<IpAddr> {
    let addr = addr?;
    let v4 = addr.as_sockaddr_in().map(|it| it.ip().into());
    v4.or(addr.as_sockaddr_in6().map(|it| it.ip().into()))
}

/// The interface through which this machine reaches `ip`.  That only consults the routing table.
pub fn interface_for(ip: IpAddr) -> io::Result<Option<String>> {
    const DISCARD_PORT: u16 = 9;
    let any: IpAddr = match ip {
        IpAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = UdpSocket::bind((any, 0))?;
    match socket.connect((ip, DISCARD_PORT)) {
        Ok(()) => owner(socket.local_addr()?.ip()),
        Err(_) => Ok(None),
    }
}

/// Whether a program can bind to `ip`.  OpenBSD first checks a new IPv6 address for duplicates.
pub fn is_usable(ip: IpAddr) -> bool {
    UdpSocket::bind((ip, 0)).is_ok()
}

/// The interface that has the address `ip`.
pub fn owner(ip: IpAddr) -> io::Result<Option<String>> {
    let entries = getifaddrs()?.filter(|entry| ip_of(entry.address) == Some(ip));
    let mut names = entries.map(|entry| interface_name(&entry));
    Ok(names.find(|name| os::is_in_own_domain(name)))
}

/// Linux gives the label of an address, such as eth0:1, in place of its interface.
fn interface_name(entry: &InterfaceAddress) -> String {
    let name = entry.interface_name.split(':').next();
    name.unwrap_or_default().into()
}

/// Tells the neighbours on `interface` that `ip` has moved there.
pub fn announce(interface: &str, ip: IpAddr) -> io::Result<()> {
    let entries = getifaddrs()?.filter(|entry| entry.interface_name == interface);
    let mut links = entries.filter_map(|entry| entry.address?.as_link_addr().copied());
    // Loopback and tunnels have no neighbours that cache a hardware address.
    let Some(link) = links.next().filter(has_ethernet_address) else {
        return Ok(());
    };
    match ip {
        IpAddr::V4(ip) => os::send_gratuitous_arp(&link, ip),
        IpAddr::V6(ip) => advertise(interface, link.addr().unwrap_or_default(), ip),
    }
}

fn has_ethernet_address(link: &LinkAddr) -> bool {
    os::hardware_length(link) == 6 && link.addr().is_some_and(|addr| addr != [0; 6])
}

/// Sends an unsolicited neighbor advertisement (RFC 4861, section 7.2.6).
fn advertise(interface: &str, hardware: [u8; 6], ip: Ipv6Addr) -> io::Result<()> {
    // The type, the code, the checksum that the kernel computes, and the override flag.
    const HEADER: [u8; 8] = [136, 0, 0, 0, 0x20, 0, 0, 0];
    // The type of the option for the target's hardware address, and its length in units of 8.
    const OPTION: [u8; 2] = [2, 1];
    const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);
    let flags = SockFlag::SOCK_CLOEXEC;
    let fd = socket(
        AddressFamily::Inet6,
        SockType::Raw,
        flags,
        SockProtocol::IcmpV6,
    )?;
    setsockopt(&fd, sockopt::Ipv6MulticastHops, &255)?;
    let to = SockaddrIn6::from(SocketAddrV6::new(
        ALL_NODES,
        0,
        0,
        if_nametoindex(interface)?,
    ));
    let packet = [&HEADER[..], &ip.octets(), &OPTION, &hardware].concat();
    sendto(fd.as_raw_fd(), &packet, &to, MsgFlags::MSG_DONTWAIT)?;
    Ok(())
}
