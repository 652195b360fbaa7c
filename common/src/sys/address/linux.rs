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

//! The addresses of an interface on Linux, which ip(8) adds and removes.

use super::owner;
use nix::sys::socket::{AddressFamily, LinkAddr, MsgFlags, SockFlag, SockType, sendto, socket};
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::AsRawFd;
use std::process::Command;
use std::time::Duration;

/// Runs ip(8) with the words of `line`.  If it fails, its message becomes the error.
fn run_ip(line: &str) -> io::Result<()> {
    let mut command = Command::new("ip");
    command.args(line.split(' ')).env_clear();
    command.env("PATH", "/sbin:/usr/sbin:/bin:/usr/bin");
    let output = command.output();
    let output = output.map_err(|e| io::Error::other(format!("ip: {e}")))?;
    if output.status.success() {
        return Ok(());
    }
    let message = String::from_utf8_lossy(&output.stderr);
    Err(io::Error::other(format!("ip: {}", message.trim())))
}

/// Adds an address, which the kernel removes by itself after `lifetime`.  It is marked as
/// deprecated, so that no connection of another program picks it as its source.
pub fn add(interface: &str, ip: IpAddr, prefix: u8, lifetime: Duration) -> io::Result<()> {
    let seconds = lifetime.as_secs();
    let options = if ip.is_ipv6() { " nodad" } else { "" };
    let address = format!("{ip}/{prefix} dev {interface}{options}");
    run_ip(&format!(
        "address replace {address} valid_lft {seconds} preferred_lft 0"
    ))
}

/// Gives an address of `add` a new lifetime, or restores it.
pub fn extend(interface: &str, ip: IpAddr, prefix: u8, lifetime: Duration) -> io::Result<()> {
    add(interface, ip, prefix, lifetime)
}

/// Removes an address, if it has the mark of `add`.  So a mistake in dfsd.conf cannot remove the
/// machine's own.  It is no error if the address or its interface is gone.
pub fn remove(interface: &str, ip: IpAddr) -> io::Result<()> {
    match run_ip(&format!("address flush dev {interface} to {ip} deprecated")) {
        Err(_) if owner(ip)?.as_deref() != Some(interface) => Ok(()),
        removed => removed,
    }
}

/// Does nothing: `add` marks the address itself.
pub fn mark(_: IpAddr, _is_added: bool) -> io::Result<()> {
    Ok(())
}

/// Whether `remove` may be called for an address that this process has not added.
pub fn may_remove(_: IpAddr) -> bool {
    true
}

/// A process sees only the interfaces of its network namespace.
pub fn is_in_own_domain(_interface: &str) -> bool {
    true
}

pub fn hardware_length(link: &LinkAddr) -> usize {
    link.halen()
}

/// Broadcasts an ARP announcement (RFC 5227, section 2.3).  A packet socket without a protocol
/// receives nothing.
pub fn send_gratuitous_arp(link: &LinkAddr, ip: Ipv4Addr) -> io::Result<()> {
    // The frame's type; Ethernet and IPv4, with their address lengths; a request.
    const HEADER: [u8; 10] = [8, 6, 0, 1, 8, 0, 6, 4, 0, 1];
    let own = link.addr().unwrap_or_default();
    let ip = ip.octets();
    let frame = [&[0xff; 6][..], &own, &HEADER, &own, &ip, &[0; 6], &ip].concat();
    let fd = socket(
        AddressFamily::Packet,
        SockType::Raw,
        SockFlag::SOCK_CLOEXEC,
        None,
    )?;
    sendto(fd.as_raw_fd(), &frame, link, MsgFlags::MSG_DONTWAIT)?;
    Ok(())
}
