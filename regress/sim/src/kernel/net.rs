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

//! The network.  Each direction of a TCP connection delivers its segments in order.  While a link
//! is cut they are retransmitted with exponential backoff, so they may arrive long after it heals.

use super::sched::Event;
use super::{HOSTS, Kernel, SocketId, now, with};
use crate::random;
use std::collections::{BTreeMap, VecDeque};
use std::net::Ipv4Addr;
use std::os::fd::RawFd;
use std::time::Duration;

pub const DEFAULT_LATENCY: Duration = Duration::from_micros(100);
/// Linux's bounds for the retransmission timeout.
const BACKOFF_MIN: Duration = Duration::from_millis(200);
const BACKOFF_MAX: Duration = Duration::from_secs(120);
/// The probability that the bytes of one send arrive in two parts.
const SPLIT: f64 = 0.02;
/// The longest segment on a link with a limited rate.
const SEGMENT_MAX: usize = 16 << 10;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Link {
    #[default]
    Up,
    /// Drops all packets.
    Cut,
    /// Answers all packets with a reset.
    Reject,
}

#[derive(Default)]
pub(super) struct Network {
    pub listeners: BTreeMap<Vec<u8>, SocketId>,
    links: [[Link; HOSTS]; HOSTS],
    latencies: [[Option<Duration>; HOSTS]; HOSTS],
    /// Bytes a second, for each connection.
    rates: [[Option<u64>; HOSTS]; HOSTS],
    is_off: [bool; HOSTS],
}

pub enum Segment {
    /// With the address of the listener.
    Syn(Vec<u8>),
    SynAck,
    /// With a passed descriptor.
    Data(Vec<u8>, Option<RawFd>),
    Fin,
    Reset,
}

#[derive(Clone, Copy, Default, PartialEq)]
pub enum State {
    /// Not connected yet, or a listener, or an epoll instance.
    #[default]
    Idle,
    Connected,
    Reset,
    Closed,
    /// An eventfd(2), which is only written to wake its watchers.
    Event,
}

/// One direction of a connection.
pub struct Route {
    pub to: usize,
    /// The most bytes that can be sent and not yet read.
    pub window: usize,
    /// With the earliest time of arrival.
    in_flight: VecDeque<(Duration, Segment)>,
    /// The end of the last segment's transmission.
    busy_until: Duration,
    has_timer: bool,
    backoff: Duration,
    is_blackholed: bool,
}

impl Route {
    pub fn new(to: usize) -> Route {
        Route {
            to,
            window: random::log_uniform(16 << 10, 1 << 20) as usize,
            in_flight: VecDeque::new(),
            busy_until: Duration::ZERO,
            has_timer: false,
            backoff: Duration::ZERO,
            is_blackholed: false,
        }
    }

    pub fn discard(&mut self) {
        self.in_flight.clear();
    }
}

pub fn address(host: usize) -> Ipv4Addr {
    Ipv4Addr::new(192, 0, 2, host as u8)
}

pub(super) fn sockaddr(host: usize, port: u16) -> Vec<u8> {
    let family = (libc::AF_INET as u16).to_ne_bytes();
    [
        &family[..],
        &port.to_be_bytes(),
        &address(host).octets(),
        &[0; 8],
    ]
    .concat()
}

/// None for the address of a Unix socket.
pub(super) fn host_of(sockaddr: &[u8]) -> Option<usize> {
    let is_unix = sockaddr.starts_with(&(libc::AF_UNIX as u16).to_ne_bytes());
    (!is_unix).then(|| usize::from(sockaddr[7]) % HOSTS)
}

impl Kernel {
    fn route(&mut self, id: SocketId) -> &mut Route {
        self.sockets[id].route.as_mut().expect("TCP socket")
    }

    pub(super) fn enqueue(&mut self, id: SocketId, mut segment: Segment) {
        if let Segment::Data(bytes, _) = &mut segment
            && bytes.len() > 1
            && random::chance(SPLIT)
        {
            let head = bytes.drain(..=random::index(bytes.len() - 1)).collect();
            self.enqueue(id, Segment::Data(head, None));
        }
        let from = self.sockets[id].host;
        let to = self.route(id).to;
        while let Segment::Data(bytes, _) = &mut segment
            && bytes.len() > SEGMENT_MAX
            && self.net.rates[from][to].is_some()
        {
            let head = bytes.drain(..SEGMENT_MAX).collect();
            self.enqueue(id, Segment::Data(head, None));
        }
        let latency = self.net.latencies[from][to].unwrap_or(DEFAULT_LATENCY);
        let at = now() + latency * random::range(80..=120) as u32 / 100;
        self.route(id).in_flight.push_back((at, segment));
        self.transmit_at(id, at);
    }

    fn transmit_at(&mut self, id: SocketId, at: Duration) {
        if !std::mem::replace(&mut self.route(id).has_timer, true) {
            self.sched.set_timer(at, Event::Transmit(id));
        }
    }

    /// Delivers the segments that are due, if the link allows.
    pub(super) fn transmit(&mut self, id: SocketId) {
        let from = self.sockets[id].host;
        let to = self.route(id).to;
        let is_down =
            |host: usize| self.net.is_off[host] || self.clocks[host].suspended_until > now();
        let link = if is_down(from) || is_down(to) || self.route(id).is_blackholed {
            Link::Cut
        } else {
            self.net.links[from][to]
        };
        let rate = self.net.rates[from][to];
        self.route(id).has_timer = false;
        loop {
            let route = self.route(id);
            match (route.in_flight.front(), link) {
                (None, _) => return,
                (Some(&(at, _)), _) if at > now() => return self.transmit_at(id, at),
                (_, Link::Up) if route.busy_until > now() => {
                    let at = route.busy_until;
                    return self.transmit_at(id, at);
                }
                (_, Link::Up) => {
                    route.backoff = Duration::ZERO;
                    let (_, segment) = route.in_flight.pop_front().expect("front");
                    if let (Segment::Data(bytes, _), Some(rate)) = (&segment, rate) {
                        let nanos = bytes.len() as u64 * 1_000_000_000 / rate;
                        route.busy_until = now() + Duration::from_nanos(nanos);
                    }
                    self.deliver(id, segment);
                }
                // A reset is not retransmitted.
                (Some((_, Segment::Reset)), _) => route.discard(),
                (_, Link::Reject) => {
                    route.discard();
                    self.reset(id);
                }
                (_, Link::Cut) => {
                    route.backoff = (2 * route.backoff).clamp(BACKOFF_MIN, BACKOFF_MAX);
                    let at = now() + route.backoff;
                    return self.transmit_at(id, at);
                }
            }
        }
    }

    /// Both ends of each established connection between two hosts.
    fn connections(&self, a: usize, b: usize) -> Vec<[SocketId; 2]> {
        let all = self.sockets.iter().enumerate();
        all.filter(|(_, s)| s.host == a && s.state == State::Connected)
            .filter(|(_, s)| s.route.as_ref().is_some_and(|route| route.to == b))
            .filter_map(|(id, s)| Some([id, s.peer?]))
            .collect()
    }
}

pub fn set_link(from: usize, to: usize, link: Link) {
    with(|k| k.net.links[from][to] = link);
}

pub fn set_latency(from: usize, to: usize, latency: Duration) {
    with(|k| k.net.latencies[from][to] = Some(latency));
}

/// Limits each connection to `rate` bytes a second.
pub fn set_rate(from: usize, to: usize, rate: Option<u64>) {
    with(|k| k.net.rates[from][to] = rate);
}

pub fn reset_connections(a: usize, b: usize) {
    with(|k| {
        k.connections(a, b)
            .concat()
            .into_iter()
            .for_each(|id| k.reset(id))
    });
}

/// Makes some of the existing connections drop all packets, as when a firewall loses its state.
pub fn blackhole_connections(a: usize, b: usize) {
    with(|k| {
        let mut chosen = k.connections(a, b);
        random::shuffle(&mut chosen);
        chosen.truncate(1 + random::index(chosen.len()));
        for id in chosen.concat() {
            k.route(id).is_blackholed = true;
        }
    });
}

/// Makes the connections that `from` has opened to `to` drop all packets.
pub fn blackhole_outgoing(from: usize, to: usize) {
    with(|k| {
        let mut chosen = k.connections(from, to);
        // The socket that connects is created before the one that is accepted.
        chosen.retain(|[own, peer]| own < peer);
        for id in chosen.concat() {
            k.route(id).is_blackholed = true;
        }
    });
}

/// A host that loses power forgets its connections without telling its peers.
pub fn set_power(host: usize, on: bool) {
    with(|k| {
        k.net.is_off[host] = !on;
        let lost = k.sockets.iter_mut().filter(|s| !on && s.host == host);
        lost.filter_map(|s| s.route.as_mut())
            .for_each(Route::discard);
    });
}
