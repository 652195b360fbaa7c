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

//! Finds members whose address has changed.
//!
//! While a member is unreachable, every address that a `discover` source of dfsd.conf returns is
//! tried.  The node at that address must authenticate as the missing member (peer/handshake.rs), so
//! a source cannot add a node.  A source that returns fewer addresses than before removes none.
//!
//! A child of the parent process queries most sources (src/discover.rs).  In a multicast group, the
//! members exchange this datagram; integers are little-endian:
//!
//! ```text
//!  offset size
//!       0    8  "dfsdhere"
//!       8    8  node ID of the sender
//!      16    2  its peer port
//!      18   16  its address, IPv4 mapped to IPv6; 0: the source of the datagram
//!      34    1  1: query, 0: reply
//!      35    8  random nonce of the query
//!      43   64  signature of the bytes above with its node key (store/datadir/key.rs)
//! ```
//!
//! Only replies with the nonce of this node's last query count, so an old reply cannot be replayed
//! from another address.  A member that has missed a peer's rekey cannot verify that peer's
//! replies, so multicast finds the peer only after the member has learned the new key.

use crate::env::clock::{Instant, sleep, sleep_until, timeout_at};
use crate::env::net::UdpSocket;
use crate::env::random::random_u64;
use crate::env::task::spawn;
use crate::peer::Peers;
use crate::store::datadir::key;
use bytes::Buf;
use common::conf::{Conf, DEFAULTS, Source};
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
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;

/// The interval between searches doubles, within these bounds, while a member is missing.
const SEARCH_INTERVAL_MIN: Duration = Duration::from_secs(5);
const SEARCH_INTERVAL_MAX: Duration = Duration::from_secs(60);
/// A source that takes longer is reported as not answering.
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);
/// How long multicast replies are collected, and the least time between two own replies.
const MULTICAST_WAIT: Duration = Duration::from_secs(1);
const REPLY_INTERVAL: Duration = Duration::from_millis(50);
/// Addresses that are tried at the same time.
const PARALLEL: usize = 16;
const LINE_MAX: u64 = 65536;

const MAGIC: &[u8; 8] = b"dfsdhere";
const SIGNED_LEN: usize = 43;
const DATAGRAM_LEN: usize = 107;

pub struct Discovery(Vec<Arc<SourceTask>>);

/// The task that queries one source, whenever `requested` is notified.
struct SourceTask {
    source: Source,
    requested: Notify,
    result: watch::Sender<QueryResult>,
}

#[derive(Default)]
struct QueryResult {
    /// The last list of addresses that was not empty.
    found: Vec<SocketAddr>,
    error: Option<String>,
}

impl Discovery {
    /// Starts a task per `discover` source, with its socket, and one that searches for members.
    pub fn start(peers: &Arc<Peers>, conf: Conf, sockets: Vec<OwnedFd>) -> Arc<Discovery> {
        let begin = |(source, socket)| {
            let task = Arc::new(SourceTask {
                source,
                requested: Notify::new(),
                result: watch::Sender::default(),
            });
            spawn(task.clone().run(peers.clone(), conf.listen, socket));
            task
        };
        let sources: Vec<_> = conf.discover.into_iter().zip(sockets).map(begin).collect();
        let discovery = Arc::new(Discovery(sources));
        if !discovery.0.is_empty() {
            spawn(discovery.clone().search(peers.clone()));
        }
        discovery
    }

    /// Queries every address source again; one that is too slow keeps its previous addresses.
    pub async fn query(&self) -> Vec<CtlSource> {
        let until = Instant::now() + QUERY_TIMEOUT;
        let results: Vec<_> = self.0.iter().map(|s| s.result.subscribe()).collect();
        self.0.iter().for_each(|s| s.requested.notify_one());
        let mut known = Vec::new();
        for (task, mut result) in self.0.iter().zip(results) {
            let late = timeout_at(until, result.changed()).await.is_err();
            let result = result.borrow();
            known.push(CtlSource {
                source: task.source.to_string(),
                found: result.found.clone(),
                error: result.error.clone().or(late.then(|| "no answer".into())),
            });
        }
        known
    }

    /// Task: looks for unreachable members at the addresses from all sources, with backoff.
    async fn search(self: Arc<Self>, peers: Arc<Peers>) {
        let mut pause = SEARCH_INTERVAL_MIN;
        loop {
            sleep(pause).await;
            if peers.missing().is_empty() {
                pause = SEARCH_INTERVAL_MIN;
                continue;
            }
            pause = SEARCH_INTERVAL_MAX.min(2 * pause);
            let known = self.query().await.into_iter();
            let found: Vec<SocketAddr> = known.flat_map(|known| known.found).collect();
            for some in found.chunks(PARALLEL) {
                let tries = some.iter().map(|addr| try_address(peers.clone(), *addr));
                tries.collect::<JoinSet<_>>().join_all().await;
            }
        }
    }
}

/// Uses `addr` for the unreachable member, if any, that answers a handshake there.
async fn try_address(peers: Arc<Peers>, addr: SocketAddr) {
    for node in peers.missing() {
        if peers.try_addr(node, addr).await {
            break;
        }
    }
}

impl SourceTask {
    /// Task: serves queries for addresses until `socket` fails, then answers each with that error.
    async fn run(self: Arc<Self>, peers: Arc<Peers>, own: SocketAddr, socket: OwnedFd) {
        let Err(e) = match self.source {
            Source::Multicast(group) => self.query_multicast(&peers, (group, own), socket).await,
            _ => self.query_child(socket).await,
        };
        let cause = reason(&e);
        let error = format!("source failed: {cause}: run dfsctl restart to use it again");
        loop {
            self.fail(error.clone());
            self.requested.notified().await;
        }
    }

    /// Sends "?" to the child process for each query, and publishes each line that it returns.
    async fn query_child(&self, socket: OwnedFd) -> io::Result<Infallible> {
        let (read, mut write) = UnixStream::from_std(socket.into())?.into_split();
        let mut read = BufReader::new(read);
        let mut line = Vec::new();
        let mut is_waiting = false;
        loop {
            let mut rest = (&mut read).take(LINE_MAX);
            tokio::select! {
                () = self.requested.notified(), if !is_waiting => {
                    write.write_all(b"?").await?;
                    is_waiting = true;
                }
                // Read even without a query: the first line may answer an earlier raftd.
                got = rest.read_until(b'\n', &mut line) => {
                    got?;
                    if line.pop() != Some(b'\n') {
                        return Err(io::ErrorKind::UnexpectedEof.into());
                    }
                    self.parse_line(&String::from_utf8_lossy(&line));
                    line.clear();
                    is_waiting = false;
                }
            }
        }
    }

    /// Publishes a reply of the child process: "!" and an error, or space-separated addresses.
    fn parse_line(&self, line: &str) {
        match line.strip_prefix('!') {
            Some(cause) => self.fail(cause.into()),
            None => self.publish(line.split(' ').filter_map(|addr| addr.parse().ok())),
        }
    }

    /// Reports a failed query.  The previous addresses stay.
    fn fail(&self, error: String) {
        self.result.send_modify(|result| result.error = Some(error));
    }

    /// Reports a successful query.  An empty result keeps the previous addresses.
    fn publish(&self, found: impl Iterator<Item = SocketAddr>) {
        let found: Vec<SocketAddr> = found.collect();
        self.result.send_modify(|result| {
            result.error = None;
            if !found.is_empty() {
                result.found = found;
            }
        });
    }

    /// On request, multicasts a query, and publishes the addresses in the replies that repeat its
    /// nonce in time.  Answers other members' queries with address `own`, at a limited rate.
    async fn query_multicast(
        &self,
        peers: &Peers,
        (group, own): (IpAddr, SocketAddr),
        socket: OwnedFd,
    ) -> io::Result<Infallible> {
        let socket = UdpSocket::from_std(socket.into())?;
        let send = async |is_query, nonce| {
            let key = peers.me.credentials();
            let datagram = encode_datagram(peers.me.node, own, is_query, nonce, &key.pkcs8)?;
            socket.send_to(&datagram, (group, DEFAULTS.port)).await
        };
        let mut found = BTreeMap::new();
        let mut due = None;
        let mut sent_nonce = 0;
        let mut answered = Instant::now();
        let mut datagram = [0; DATAGRAM_LEN + 1];
        loop {
            tokio::select! {
                () = self.requested.notified(), if due.is_none() => {
                    sent_nonce = random_u64()?;
                    match send(true, sent_nonce).await {
                        Ok(_) => due = Some(Instant::now() + MULTICAST_WAIT),
                        Err(e) => self.fail(reason(&e)),
                    }
                }
                () = sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => {
                    due = None;
                    self.publish(found.values().copied());
                }
                got = socket.recv_from(&mut datagram) => {
                    let (len, from) = got?;
                    match verify_datagram(peers, datagram.get(..len).unwrap_or_default()) {
                        None => log_debug!("multicast group {group}: {from} is not a member: ignored"),
                        Some((_, _, true, nonce)) if answered.elapsed() >= REPLY_INTERVAL => {
                            answered = Instant::now();
                            // A reply.  If it is lost, the next search asks again.
                            let _ = send(false, nonce).await;
                        }
                        Some((node, mut addr, false, nonce)) if nonce == sent_nonce => {
                            if addr.ip().is_unspecified() {
                                addr.set_ip(from.ip());
                            }
                            found.insert(node, addr);
                        }
                        Some(_) => {}
                    }
                }
            }
        }
    }
}

/// Builds a multicast query or reply for address `own`, signed with this node's private `key`.
fn encode_datagram(
    me: NodeId,
    own: SocketAddr,
    is_query: bool,
    nonce: u64,
    key: &[u8],
) -> io::Result<Vec<u8>> {
    let ip = match own.ip() {
        any if any.is_unspecified() => Ipv6Addr::UNSPECIFIED,
        IpAddr::V4(ip) => ip.to_ipv6_mapped(),
        IpAddr::V6(ip) => ip,
    };
    let mut datagram = MAGIC.to_vec();
    datagram.extend(me.0.to_le_bytes());
    datagram.extend(own.port().to_le_bytes());
    datagram.extend(ip.octets());
    datagram.push(is_query.into());
    datagram.extend(nonce.to_le_bytes());
    datagram.extend(key::sign(key, &datagram)?);
    Ok(datagram)
}

/// Parses a datagram that another member has signed: (node ID, address, is a query, nonce).
fn verify_datagram(peers: &Peers, datagram: &[u8]) -> Option<(NodeId, SocketAddr, bool, u64)> {
    let (mut fields, signature) = datagram.split_at_checked(SIGNED_LEN)?;
    let signed = fields;
    let magic = fields.get_u64();
    let node = NodeId(fields.get_u64_le());
    let key = peers.me.store.known_peers().key_of(node)?;
    let is_from_peer = magic == u64::from_be_bytes(*MAGIC) && peers.knows(node);
    let is_authentic = is_from_peer && key.has_signed(signed, signature);
    is_authentic.then(|| {
        let port = fields.get_u16_le();
        let ip = Ipv6Addr::from(fields.get_u128());
        let addr = SocketAddr::new(ip.to_canonical(), port);
        (node, addr, fields.get_u8() == 1, fields.get_u64_le())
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
        let ipv6_reply = "20010db800000000000000000000000100";
        for (addr, is_query, ip_and_kind) in [
            ("192.0.2.1:7400", true, "00000000000000000000ffffc000020101"),
            ("[2001:db8::1]:7400", false, ipv6_reply),
            ("0.0.0.0:7400", false, "0000000000000000000000000000000000"),
        ] {
            let addr = addr.parse().unwrap();
            let datagram = encode_datagram(NodeId(3), addr, is_query, 9, &pkcs8).unwrap();
            let (fields, signature) = datagram.split_at(43);
            let want = format!("64667364686572650300000000000000e81c{ip_and_kind}0900000000000000");
            assert_eq!(fields, parse_hex(&want).unwrap());
            assert!(key::public(&pkcs8).unwrap().has_signed(fields, signature));
        }
    }
}
