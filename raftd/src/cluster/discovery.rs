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

//! Members that are not where they were: whatever address a source of dfsd.conf proposes
//! is tried until they answer.  raftd only.  Who answers there must prove that he is the
//! member that is missing (peer/hello.rs), so no source can bring anybody in; and one
//! that knows less than before keeps nobody out.
//!
//! Most sources are asked by a child of the parent (src/discover.rs).  In a group the
//! members tell each other where they are, with a datagram from there:
//!
//! ```text
//!  offset size
//!       0    8  "dfsdhere"
//!       8    8  id of the sender, little-endian as what follows
//!      16    2  port where it accepts peers
//!      18   16  address where it does, of IPv4 as IPv6 has them; 0: any
//!      34    1  1: and where are you?  0: the answer
//!      35    8  number of the question, random
//!      43   64  signature of what is before it, by its key (store/key.rs)
//! ```
//!
//! Only the answers to one's own question count, so that nobody can send old ones from
//! another place.

use crate::env::clock::{sleep, sleep_until, timeout_at, Instant};
use crate::env::net::UdpSocket;
use crate::env::random::random_u64;
use crate::env::task::spawn;
use crate::peer::Peers;
use crate::store::datadir::key;
use bytes::Buf;
use common::conf::{Conf, Source, DEFAULTS};
use common::ctl::CtlSource;
use common::fs::NodeId;
use common::log::reason;
use common::log_debug;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;
use tokio::sync::{watch, Notify};
use tokio::task::JoinSet;

/// Between looks for members that are missing, each time twice as long.
const LOOK_MIN: Duration = Duration::from_secs(5);
const LOOK_MAX: Duration = Duration::from_secs(60);
/// A source that takes longer has no answer now.
const ANSWER_MAX: Duration = Duration::from_secs(5);
/// The members of a group have so long to answer, and do not answer more often.
const GROUP_MAX: Duration = Duration::from_secs(1);
const GROUP_MIN: Duration = Duration::from_millis(50);
/// Addresses that are tried at a time.
const AT_ONCE: usize = 16;
const LINE_MAX: u64 = 65536;

const MAGIC: &[u8; 8] = b"dfsdhere";
const CLAIM_LEN: usize = 43;
const HERE_LEN: usize = 107;

pub struct Discovery(Vec<Arc<Asked>>);

struct Asked {
    source: Source,
    wanted: Notify,
    answer: watch::Sender<Answer>,
}

#[derive(Default)]
struct Answer {
    /// The last that there were.
    found: Vec<SocketAddr>,
    error: Option<String>,
}

impl Discovery {
    /// `ways` are to the sources, in the order of dfsd.conf.
    pub fn start(peers: &Arc<Peers>, conf: Conf, ways: Vec<OwnedFd>) -> Arc<Discovery> {
        let begin = |(source, way)| {
            let asked = Arc::new(Asked {
                source,
                wanted: Notify::new(),
                answer: watch::Sender::default(),
            });
            spawn(asked.clone().run(peers.clone(), conf.listen, way));
            asked
        };
        let sources: Vec<_> = conf.discover.into_iter().zip(ways).map(begin).collect();
        let has_sources = !sources.is_empty();
        let discovery = Arc::new(Discovery(sources));
        if has_sources {
            spawn(discovery.clone().look(peers.clone()));
        }
        discovery
    }

    /// Asks all sources.
    pub async fn ask(&self) -> Vec<CtlSource> {
        let until = Instant::now() + ANSWER_MAX;
        let answers: Vec<_> = self.0.iter().map(|s| s.answer.subscribe()).collect();
        self.0.iter().for_each(|s| s.wanted.notify_one());
        let mut known = Vec::new();
        for (asked, mut answer) in self.0.iter().zip(answers) {
            let late = timeout_at(until, answer.changed()).await.is_err();
            let answer = answer.borrow();
            let error = answer.error.clone();
            known.push(CtlSource {
                source: asked.source.to_string(),
                found: answer.found.clone(),
                error: error.or_else(|| late.then(|| "no answer".into())),
            });
        }
        known
    }

    async fn look(self: Arc<Self>, peers: Arc<Peers>) {
        let mut pause = LOOK_MIN;
        loop {
            sleep(pause).await;
            if peers.missing().is_empty() {
                pause = LOOK_MIN;
                continue;
            }
            pause = LOOK_MAX.min(2 * pause);
            let known = self.ask().await.into_iter();
            let found: Vec<SocketAddr> = known.flat_map(|known| known.found).collect();
            for some in found.chunks(AT_ONCE) {
                let tries = some.iter().map(|addr| look_at(peers.clone(), *addr));
                tries.collect::<JoinSet<_>>().join_all().await;
            }
        }
    }
}

async fn look_at(peers: Arc<Peers>, addr: SocketAddr) {
    for node in peers.missing() {
        if peers.try_addr(node, addr).await {
            break;
        }
    }
}

impl Asked {
    async fn run(self: Arc<Self>, peers: Arc<Peers>, own: SocketAddr, way: OwnedFd) {
        let ended = match self.source {
            Source::Multicast(group) => self.ask_group(&peers, (group, own), way).await,
            _ => self.ask_child(way).await,
        };
        let Err(e) = ended;
        loop {
            let error = Some(format!(
                "source failed: {}: restart dfsd to use it again",
                reason(&e)
            ));
            self.answer.send_modify(|answer| answer.error = error);
            self.wanted.notified().await;
        }
    }

    async fn ask_child(&self, way: OwnedFd) -> io::Result<Infallible> {
        let (read, mut write) = UnixStream::from_std(way.into())?.into_split();
        let (mut read, mut line, mut waits) = (BufReader::new(read), Vec::new(), false);
        loop {
            let mut rest = (&mut read).take(LINE_MAX);
            tokio::select! {
                () = self.wanted.notified(), if !waits => {
                    write.write_all(b"?").await?;
                    waits = true;
                }
                // The first may be for the raftd before this one.
                got = rest.read_until(b'\n', &mut line) => {
                    got?;
                    if line.pop() != Some(b'\n') {
                        return Err(io::ErrorKind::UnexpectedEof.into());
                    }
                    self.take_in(&String::from_utf8_lossy(&line));
                    line.clear();
                    waits = false;
                }
            }
        }
    }

    fn take_in(&self, line: &str) {
        match line.strip_prefix('!') {
            Some(why) => self
                .answer
                .send_modify(|answer| answer.error = Some(why.into())),
            None => self.heard(line.split(' ').filter_map(|addr| addr.parse().ok())),
        }
    }

    fn heard(&self, found: impl Iterator<Item = SocketAddr>) {
        let found: Vec<SocketAddr> = found.collect();
        self.answer.send_modify(|answer| {
            answer.error = None;
            if !found.is_empty() {
                answer.found = found;
            }
        });
    }

    async fn ask_group(
        &self,
        peers: &Peers,
        (group, own): (IpAddr, SocketAddr),
        way: OwnedFd,
    ) -> io::Result<Infallible> {
        let socket = UdpSocket::from_std(way.into())?;
        let key = peers.me.store.key()?;
        let say = async |asks, number| {
            let here = here(peers.me.node, own, asks, number, &key)?;
            socket.send_to(&here, (group, DEFAULTS.port)).await
        };
        let (mut found, mut due, mut asked) = (BTreeMap::new(), None, 0);
        let mut answered = Instant::now();
        let mut datagram = [0; HERE_LEN + 1];
        loop {
            tokio::select! {
                () = self.wanted.notified(), if due.is_none() => {
                    asked = random_u64()?;
                    match say(true, asked).await {
                        Ok(_) => due = Some(Instant::now() + GROUP_MAX),
                        Err(e) => self.answer.send_modify(|answer| answer.error = Some(reason(&e))),
                    }
                }
                () = sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => {
                    due = None;
                    self.heard(found.values().copied());
                }
                got = socket.recv_from(&mut datagram) => {
                    let (len, from) = got?;
                    match who(peers, datagram.get(..len).unwrap_or_default()) {
                        None => log_debug!("multicast group {group}: {from} is not a member: ignored"),
                        Some((_, _, true, number)) if answered.elapsed() >= GROUP_MIN => {
                            answered = Instant::now();
                            let _ = say(false, number).await;
                        }
                        Some((node, mut there, false, number)) if number == asked => {
                            if there.ip().is_unspecified() {
                                there.set_ip(from.ip());
                            }
                            found.insert(node, there);
                        }
                        Some(_) => {}
                    }
                }
            }
        }
    }
}

fn here(me: NodeId, own: SocketAddr, asks: bool, number: u64, key: &[u8]) -> io::Result<Vec<u8>> {
    let ip = match own.ip() {
        any if any.is_unspecified() => Ipv6Addr::UNSPECIFIED,
        IpAddr::V4(ip) => ip.to_ipv6_mapped(),
        IpAddr::V6(ip) => ip,
    };
    let mut here = MAGIC.to_vec();
    here.extend(me.0.to_le_bytes());
    here.extend(own.port().to_le_bytes());
    here.extend(ip.octets());
    here.push(asks.into());
    here.extend(number.to_le_bytes());
    let signature = key::sign(key, &here)?;
    here.extend(signature);
    Ok(here)
}

/// Another member, as its key proves, where it accepts peers, whether it asks, and the
/// number of the question.
fn who(peers: &Peers, datagram: &[u8]) -> Option<(NodeId, SocketAddr, bool, u64)> {
    let (mut claim, signature) = datagram.split_at_checked(CLAIM_LEN)?;
    let signed = claim;
    let (magic, node) = (claim.get_u64(), NodeId(claim.get_u64_le()));
    let key = peers.me.store.known_peers().key_of(node)?;
    let is_other = magic == u64::from_be_bytes(*MAGIC) && peers.knows(node);
    let is_it = is_other && key.has_signed(signed, signature);
    is_it.then(|| {
        let (port, ip) = (claim.get_u16_le(), Ipv6Addr::from(claim.get_u128()));
        let there = SocketAddr::new(ip.to_canonical(), port);
        (node, there, claim.get_u8() == 1, claim.get_u64_le())
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use common::conf::parse_hex;

    #[test]
    fn golden_bytes() {
        let pkcs8 = format!("302e020100300506032b657004220420{}", "07".repeat(32));
        let pkcs8 = parse_hex(&pkcs8).unwrap();
        for (addr, asks, ip_and_kind) in [
            ("192.0.2.1:7400", true, "00000000000000000000ffffc000020101"),
            (
                "[2001:db8::1]:7400",
                false,
                "20010db800000000000000000000000100",
            ),
            ("0.0.0.0:7400", false, "0000000000000000000000000000000000"),
        ] {
            let datagram = here(NodeId(3), addr.parse().unwrap(), asks, 9, &pkcs8).unwrap();
            let (claim, signature) = datagram.split_at(43);
            let want = format!("64667364686572650300000000000000e81c{ip_and_kind}0900000000000000");
            assert_eq!(claim, parse_hex(&want).unwrap());
            assert!(key::public(&pkcs8).unwrap().has_signed(claim, signature));
        }
    }
}
