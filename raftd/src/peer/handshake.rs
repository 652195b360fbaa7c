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

//! Authentication and version negotiation between nodes.  Any invalid byte closes the connection.
//!
//! The nodes first open a TLS session, in which each proves that it owns a key (tls.rs).  Then each
//! sends a hello of 144 bytes, the client first:
//!
//! ```text
//!  offset size
//!       0    8  "dfsdpeer"
//!       8    2  the sender's lowest protocol version; all integers are little-endian
//!      10    2  its highest version; the nodes use the highest that both support
//!      12    1  length of the cluster name, plus HAS_LINEAGE
//!      13    3  the sender's incarnation, random
//!      16    8  the sender's node ID
//!      24    8  the node ID that it expects of the receiver
//!      32   64  cluster name, zero-padded
//!      96    8  the sender's store ID
//!     104    8  the store ID that it has pinned for the receiver; 0 if none;
//!               or the reason for a refusal: REMOVED, DUPLICATE
//!     112   32  proof that the sender has the cluster secret; zero if it has none
//!  only with HAS_LINEAGE, from a node that has replaced its key (cluster/rekey.rs):
//!     144    1  the number of links
//!     145       the lineage of the sender's key (store/datadir/lineage.rs)
//! ```
//!
//! The proof is an HMAC-SHA-256, keyed with the secret, of the side ('c' for the client, 's' for
//! the server), the TLS exporter value of the session, and bytes 0 to 111.  It therefore cannot be
//! replayed in another session, or reflected within this one.
//!
//! The proof matters only in the first handshake of two nodes.  In that one each pins the other's
//! key and store ID (store/datadir/known_peers.rs), and later handshakes require that key.  So the
//! secret does not suffice to impersonate a node whose key is pinned.
//!
//! A node that wants to join has no ID yet, and sends 0 for both IDs.  It checks the server's key
//! against its token (cluster/join.rs), and sends the token's secret in place of the proof.  A
//! member that introduces itself (cluster/introduce.rs) begins likewise, with a proof of zeros.

use super::credentials::Credentials;
use super::expected::{Call, Calls};
use super::frame::{Conn, Incarnation};
use super::refusal::Refusal;
use super::tls::Session;
use super::wire::{PeerMsg, RequestId};
use crate::env::clock::{Instant, timeout, timeout_at};
use crate::env::net::TcpStream;
use crate::env::task::block_in_place;
use crate::fs::member;
use crate::store::datadir::key::PublicKey;
use crate::store::datadir::known_peers::{PinResult, StoreId};
use crate::store::datadir::lineage::{LINK_LEN, Lineage};
use crate::store::{CLONED, Store};
use crate::util::{Mutex, invalid};
use bytes::Buf;
use common::conf::{Conf, Secret};
use common::fs::NodeId;
use common::{fatal, fatalx};
use futures_util::stream::{FuturesUnordered, StreamExt};
use ring::hmac;
use std::future::Future;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// The protocol versions of this release, which wire.rs lists.  The lowest is that of the previous
/// release; it is refused once the cluster version has been raised above it.
pub const VERSIONS: RangeInclusive<u16> = 19..=20;
/// The ID of a node that is not in a cluster yet.
pub const NO_NODE_ID: NodeId = NodeId(0);
const MAGIC: &[u8; 8] = b"dfsdpeer";
const HELLO_LEN: usize = 144;
/// The length of a hello without its proof.
const CLAIM_LEN: usize = 112;
const NAME_LEN: usize = 64;
const HAS_LINEAGE: u8 = 0x80;
const HELLO_TIMEOUT: Duration = Duration::from_secs(2);
/// The interval between parallel connection attempts; longer than a round trip may be.
pub const STAGGER: Duration = Duration::from_millis(300);

pub struct LocalNode {
    pub cluster: String,
    pub node: NodeId,
    pub store: Arc<Store>,
    incarnation: Incarnation,
    credentials: Mutex<Arc<Credentials>>,
    /// The cluster secret; None if dfsd.conf has none.
    secret: Option<Secret>,
    pub(super) calls: Calls,
}

#[derive(Clone, Copy)]
#[repr(u8)]
enum Side {
    Client = b'c',
    Server = b's',
}

struct Hello {
    from: NodeId,
    store: StoreId,
    /// The store ID that the sender has pinned for this node, or a reason for a refusal.
    pinned_store: u64,
    incarnation: Incarnation,
    /// The proof is valid: the sender has the cluster secret.
    proven: bool,
    /// The sender's highest protocol version.
    version: u16,
    proof: [u8; 32],
    lineage: Lineage,
}

/// How this node classifies the node at the other end of a handshake.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum PeerStatus {
    Known,
    Unknown,
    Removed,
    /// Another incarnation with the same data directory, or a copy of it, is still answering.
    Duplicate,
}

/// Reasons for a refusal, sent in place of a store ID.
const REMOVED: u64 = u64::MAX;
const DUPLICATE: u64 = u64::MAX - 1;

pub enum Caller {
    Peer(Conn),
    /// A node that wants to join, with the token secret that it sent, or that introduces itself.
    Joining(Conn, [u8; 32]),
}

impl LocalNode {
    pub fn new(conf: &Conf, store: Arc<Store>, secret: Option<Secret>) -> io::Result<LocalNode> {
        let own = Credentials::load(store.dir())?;
        // The last replacement may not be committed yet.
        if let Some(old) = own.lineage.predecessor() {
            store.known_peers().replaced.insert(old, own.key);
        }
        Ok(LocalNode {
            cluster: conf.cluster.clone(),
            node: conf.node,
            incarnation: Incarnation::new()?,
            credentials: Mutex::new(Arc::new(own)),
            store,
            secret,
            calls: Calls::default(),
        })
    }

    pub fn credentials(&self) -> Arc<Credentials> {
        self.credentials.lock().clone()
    }

    pub fn key(&self) -> PublicKey {
        self.credentials.lock().key
    }

    /// Stores `next`, a successor of this node's key, durably.  Then uses it, and refuses the old
    /// key.
    pub fn replace_key(&self, next: Credentials) -> io::Result<()> {
        next.save(self.store.dir())?;
        let old = self.key();
        let new = next.key;
        *self.credentials.lock() = Arc::new(next);
        self.store.known_peers().replaced.insert(old, new);
        Ok(())
    }

    /// This node's hello (see the top of this file); a `refusal` replaces the pinned store ID.
    fn hello(
        &self,
        to: NodeId,
        refusal: Option<u64>,
        side: Side,
        session: &Session,
        lineage: &Lineage,
    ) -> Vec<u8> {
        let mut buf = vec![0u8; HELLO_LEN];
        let name = self.cluster.as_bytes();
        let len = name.len().min(NAME_LEN);
        buf[..8].copy_from_slice(MAGIC);
        buf[8..10].copy_from_slice(&self.lowest_version().to_le_bytes());
        buf[10..12].copy_from_slice(&VERSIONS.end().to_le_bytes());
        buf[12] = len as u8;
        buf[13..16].copy_from_slice(&self.incarnation.0);
        buf[16..24].copy_from_slice(&self.node.0.to_le_bytes());
        buf[24..32].copy_from_slice(&to.0.to_le_bytes());
        buf[32..32 + len].copy_from_slice(&name[..len]);
        buf[96..104].copy_from_slice(&self.store.id().0.to_le_bytes());
        let known = self.store.known_peers().store_of(to).map_or(0, |id| id.0);
        let known = refusal.unwrap_or(known);
        buf[104..112].copy_from_slice(&known.to_le_bytes());
        if lineage.count() > 0 {
            buf[12] |= HAS_LINEAGE;
            buf.push(lineage.count());
            buf.extend_from_slice(lineage.as_bytes());
        }
        if let Some(key) = self.hmac_key() {
            let (claim, proof) = buf[..HELLO_LEN].split_at_mut(CLAIM_LEN);
            let tag = hmac::sign(&key, &proof_input(side, session, claim));
            proof.copy_from_slice(tag.as_ref());
        }
        buf
    }

    /// Whether the cluster version has reached the lowest one of this release.  Until then this
    /// node must propose nothing, because it uses the operations of that version without a check.
    pub fn may_propose(&self) -> bool {
        self.store.cluster_version() >= *VERSIONS.start()
    }

    /// The oldest protocol version of this release, or the cluster version if that is higher.
    pub fn lowest_version(&self) -> u16 {
        self.store.cluster_version().max(*VERSIONS.start())
    }

    /// Retires this data directory and exits, because it is a clone of a running node.  It lacks
    /// what the original has acknowledged since, and must never take its place.
    fn exit_as_clone(&self) -> ! {
        match block_in_place(|| self.store.mark_as_clone()) {
            Ok(()) => fatalx!("data directory: {CLONED}"),
            Err(e) => fatal!(e, "data directory: clone of a running node"),
        }
    }

    fn hmac_key(&self) -> Option<hmac::Key> {
        let secret = self.secret.as_ref()?;
        Some(hmac::Key::new(hmac::HMAC_SHA256, &secret.0))
    }

    /// Records a client's hello for dfsctl health (expected.rs), if it is meant for another data
    /// directory and does not come from a peer of this one.  Nothing in the hello is verified yet.
    /// The offsets are those at the top of this file.
    fn note_call(&self, hello: &[u8; HELLO_LEN], addr: IpAddr) {
        let number = |at: usize| (&hello[at..]).get_u64_le();
        let from = NodeId(number(16));
        let to = NodeId(number(24));
        let is_of_member = hello.starts_with(MAGIC) && from != NO_NODE_ID && to != NO_NODE_ID;
        let is_of_peer = self.store.known_peers().store_of(from) == Some(StoreId(number(96)));
        if is_of_member && !is_of_peer && number(104) != self.store.id().0 {
            let len = usize::from(hello[12] & !HAS_LINEAGE).min(NAME_LEN);
            let cluster = String::from_utf8_lossy(&hello[32..32 + len]).into_owned();
            self.calls.note(Call {
                cluster,
                from,
                to,
                addr,
            });
        }
    }

    /// Parses the hello sent by `side`, and checks its magic, versions, cluster name and addressee.
    /// A wrong HMAC only clears `proven`: a peer whose key is pinned needs no cluster secret.
    fn parse_hello(
        &self,
        hello: &[u8; HELLO_LEN],
        lineage: Lineage,
        side: Side,
        session: &Session,
    ) -> io::Result<Hello> {
        let (claim, proof) = hello.split_at(CLAIM_LEN);
        let proven = self.hmac_key().is_some_and(|key| {
            hmac::verify(&key, &proof_input(side, session, claim), proof).is_ok()
        });
        let Some(mut hello) = claim.strip_prefix(MAGIC) else {
            return Err(invalid("handshake: not a dfsd peer"));
        };
        let lowest = hello.get_u16_le();
        let highest = hello.get_u16_le();
        if lowest > *VERSIONS.end() || highest < self.lowest_version() {
            let theirs = lowest..=highest;
            let ours = self.lowest_version()..=*VERSIONS.end();
            return Err(Refusal::Versions { theirs, ours }.into());
        }
        let len = usize::from(hello.get_u8() & !HAS_LINEAGE);
        let mut incarnation = Incarnation::default();
        hello.copy_to_slice(&mut incarnation.0);
        let from = NodeId(hello.get_u64_le());
        let to = NodeId(hello.get_u64_le());
        if hello.get(..len.min(NAME_LEN)) != Some(self.cluster.as_bytes()) {
            return Err(Refusal::ClusterName.into());
        }
        let is_new = from == NO_NODE_ID && to == NO_NODE_ID && self.node != NO_NODE_ID;
        if to != self.node && !is_new {
            return Err(invalid(format!("handshake: addressed to node {to}")));
        }
        hello.advance(NAME_LEN);
        Ok(Hello {
            from,
            store: StoreId(hello.get_u64_le()),
            pinned_store: hello.get_u64_le(),
            incarnation,
            proven,
            version: highest,
            proof: proof.try_into().unwrap_or_default(),
            lineage,
        })
    }

    /// Authenticates a peer by its pinned key or a successor, or in a first handshake by the cluster
    /// secret, and then pins its key and store ID.  Fails if the peer refuses this node, or either
    /// node's data directory has changed.  Call it only for nodes in the peer table.  `dialled` is
    /// the address of the peer if it is the server.
    fn verify_or_pin(
        &self,
        hello: &Hello,
        key: PublicKey,
        dialled: Option<SocketAddr>,
    ) -> io::Result<()> {
        let known_peers = self.store.known_peers();
        if hello.store.0 == 0 {
            return Err(invalid("handshake: no store ID"));
        }
        let replaced = &known_peers.replaced;
        let pinned_key = || known_peers.key_of(hello.from);
        let known = pinned_key().is_some();
        // A member that lost its Raft state keeps the key that the member table has for it.
        let member = member::get(&self.store.meta().read(), hello.from);
        let identity = member.ok().flatten().map(|member| member.identity);
        let recorded = identity.map(|identity| PublicKey(identity.key));
        if let Some(pinned) = known_peers.stored_key_of(hello.from).or(recorded) {
            let overrides = dialled.is_some_and(|at| identity.is_none_or(|of| of.addr == at));
            replaced.learn(pinned, key, &hello.lineage, overrides);
        }
        if replaced.contains(key) {
            return Err(Refusal::KeyReplaced.into());
        }
        let has_key = recorded.is_some_and(|recorded| replaced.current(recorded) == key);
        // Data directory format 5 had neither keys nor a secret.  Unless a secret has been added
        // since, trust a server that has the peer's address and store ID.  Never trust a client
        // so: it could be anywhere, and can learn the store IDs from this node's hello.
        let is_migrated = self.secret.is_none()
            && dialled.is_some()
            && known_peers.store_of(hello.from) == Some(hello.store)
            && hello.pinned_store == self.store.id().0;
        if !known && !hello.proven && !has_key && !is_migrated {
            return Err(Refusal::Secret.into());
        }
        match hello.pinned_store {
            0 => {}
            // Believe a removal only from a node that has the pinned key, if one is pinned.
            REMOVED if pinned_key().is_none_or(|k| k == key) => return Err(Refusal::Removed.into()),
            REMOVED => return Err(Refusal::KeyChanged.into()),
            DUPLICATE if pinned_key() == Some(key) => self.exit_as_clone(),
            DUPLICATE => return Err(Refusal::OwnClone.into()),
            ours if ours == self.store.id().0 => {}
            _ => return Err(Refusal::OwnStoreChanged.into()),
        }
        let verify = || known_peers.verify_or_pin(hello.from, hello.store, key);
        let result = if known {
            verify()
        } else {
            block_in_place(verify)
        };
        Err(io::Error::from(match result? {
            PinResult::Pinned | PinResult::Matches => return Ok(()),
            PinResult::StoreMismatch => Refusal::PeerStoreChanged,
            PinResult::LostState => Refusal::LostState,
            PinResult::KeyMismatch => Refusal::KeyChanged,
            PinResult::Retired => Refusal::Retired,
        }))
    }
}

/// The input of the HMAC in a hello; the side and the TLS binding prevent reflection and replay.
fn proof_input(side: Side, session: &Session, claim: &[u8]) -> Vec<u8> {
    [&[side as u8], &session.binding[..], claim].concat()
}

/// Reads the other side's hello and, if that announces one, the lineage of its key: the signatures
/// that link it to earlier keys.  Verifies neither.
async fn read_hello(session: &mut Session) -> io::Result<([u8; HELLO_LEN], Lineage)> {
    let mut hello = [0u8; HELLO_LEN];
    let mut links = Vec::new();
    read_part(session, &mut hello).await?;
    if hello.starts_with(MAGIC) && hello[12] & HAS_LINEAGE != 0 {
        let mut count = [0u8];
        read_part(session, &mut count).await?;
        links.resize(usize::from(count[0]) * LINK_LEN, 0u8);
        read_part(session, &mut links).await?;
    }
    Ok((hello, Lineage::new(links)))
}

/// Fills `part` from the connection.  An early end becomes `Refusal::Closed`.
async fn read_part(session: &mut Session, part: &mut [u8]) -> io::Result<()> {
    match session.stream.read_exact(part).await {
        // rustls's text for this error would confuse an administrator.
        Err(e) if e.kind() == io::ErrorKind::UnexpectedEof => Err(Refusal::Closed.into()),
        read => read.map(drop),
    }
}

async fn write_hello(session: &mut Session, hello: Vec<u8>) -> io::Result<()> {
    session.stream.write_all(&hello).await?;
    session.stream.flush().await
}

/// Makes a TCP connection.  Starts another attempt every STAGGER, because the kernel repeats a lost
/// SYN only after one second or more.  The first result counts; the caller sets the time limit.
pub(super) async fn dial(addr: SocketAddr) -> io::Result<TcpStream> {
    let mut attempts = FuturesUnordered::new();
    loop {
        attempts.push(TcpStream::connect(addr));
        if let Ok(Some(result)) = timeout(STAGGER, attempts.next()).await {
            return result;
        }
    }
}

/// Connects to `addr` and verifies that the node there is `to`.
pub async fn connect(
    me: &LocalNode,
    to: NodeId,
    addr: SocketAddr,
    limit: Duration,
) -> io::Result<Conn> {
    let deadline = Instant::now() + limit;
    let stream = timeout_at(deadline, dial(addr)).await??;
    let connecting = async {
        stream.set_nodelay(true)?;
        let own = me.credentials();
        let mut session = own.tls.connect(stream).await?;
        let hello = me.hello(to, None, Side::Client, &session, &own.lineage);
        write_hello(&mut session, hello).await?;
        let (hello, lineage) = read_hello(&mut session).await?;
        let hello = me.parse_hello(&hello, lineage, Side::Server, &session)?;
        let peer = hello.from;
        if peer != to {
            let expected = to;
            let found = peer;
            return Err(Refusal::OtherNode { expected, found }.into());
        }
        me.verify_or_pin(&hello, session.key, Some(addr))?;
        let mut conn = Conn::new(session, peer, hello.store, hello.version);
        conn.incarnation = hello.incarnation;
        Ok(conn)
    };
    let connected = timeout_at(deadline, connecting).await;
    connected.map_err(|_| Refusal::Silent)?
}

/// Connects to `addr` to join `cluster`, with the token's `secret` in place of the hello's HMAC.
/// Sends the secret only if `is_expected` accepts the server's key.  No hello comes back.
pub async fn join(
    me: &LocalNode,
    cluster: &str,
    addr: SocketAddr,
    is_expected: impl Fn(&PublicKey) -> bool,
    secret: &[u8],
) -> io::Result<Conn> {
    let connecting = async {
        let stream = TcpStream::connect(addr).await?;
        stream.set_nodelay(true)?;
        let own = me.credentials();
        let mut session = own.tls.connect(stream).await?;
        if !is_expected(&session.key) {
            return Err(invalid(
                "the node at this address did not issue the token, or has a new key",
            ));
        }
        let mut hello = me.hello(
            NO_NODE_ID,
            None,
            Side::Client,
            &session,
            &Lineage::default(),
        );
        hello[12] = cluster.len() as u8;
        hello[16..24].fill(0);
        hello[32..32 + cluster.len()].copy_from_slice(cluster.as_bytes());
        hello[CLAIM_LEN..CLAIM_LEN + secret.len()].copy_from_slice(secret);
        write_hello(&mut session, hello).await?;
        let store = StoreId(0);
        let version = *VERSIONS.end();
        Ok(Conn::new(session, NO_NODE_ID, store, version))
    };
    timeout(HELLO_TIMEOUT, connecting).await?
}

/// Sends `introduction` to the member at `addr`, and waits until it hangs up.  Any key is accepted:
/// the member may have replaced its own, and the introduction is useless without this node's key.
pub async fn introduce(me: &LocalNode, addr: SocketAddr, introduction: PeerMsg) -> io::Result<()> {
    let mut conn = join(me, &me.cluster, addr, |_: &PublicKey| true, &[0; 32]).await?;
    conn.reader.restrict();
    let exchange = async {
        conn.writer.write(RequestId(1), introduction).await?;
        conn.reader.read().await.map(drop)
    };
    timeout(HELLO_TIMEOUT, exchange).await?
}

/// Whether a connection to `addr` arrives at this node.  Sends no hello.
pub async fn reaches_self(me: &LocalNode, addr: SocketAddr) -> bool {
    // A node that has just started does not answer at once.
    let found = timeout(2 * HELLO_TIMEOUT, key_at(me, addr)).await;
    matches!(found, Ok(Ok(key)) if key == me.key())
}

/// The key of the node at `addr`.  Sends no hello; the caller sets the time limit.
pub(super) async fn key_at(me: &LocalNode, addr: SocketAddr) -> io::Result<PublicKey> {
    let stream = dial(addr).await?;
    let own = me.credentials();
    let session = own.tls.connect(stream).await?;
    Ok(session.key)
}

/// The server side of the handshake.  Returns an authenticated peer, or a node that wants to join,
/// whose token the caller must check.  `status_of` classifies the client, whose address is `from`.
pub async fn accept<F: Future<Output = PeerStatus>>(
    me: &LocalNode,
    status_of: impl Fn(NodeId, Incarnation) -> F,
    stream: TcpStream,
    from: IpAddr,
) -> io::Result<Caller> {
    let greeting = async {
        stream.set_nodelay(true)?;
        let own = me.credentials();
        let mut session = own.tls.accept(stream).await?;
        let (hello, lineage) = read_hello(&mut session).await?;
        me.note_call(&hello, from);
        let hello = me.parse_hello(&hello, lineage, Side::Client, &session)?;
        if hello.from == NO_NODE_ID {
            let conn = Conn::new(session, NO_NODE_ID, hello.store, hello.version);
            return Ok(Caller::Joining(conn, hello.proof));
        }
        // DUPLICATE retires the client for good.  If it has a new key, the running node may be the
        // copy.  Check before `status_of` waits, since the client's other link can change the pin.
        let pinned = me.store.known_peers().key_of(hello.from);
        let is_rekeyed = hello.lineage.count() > 0 && pinned.is_some_and(|key| key != session.key);
        let cause = match status_of(hello.from, hello.incarnation).await {
            PeerStatus::Known => None,
            PeerStatus::Unknown => return Err(invalid("handshake: not a member")),
            PeerStatus::Removed => Some((REMOVED, "handshake: not a member any more")),
            PeerStatus::Duplicate if is_rekeyed => None,
            PeerStatus::Duplicate => Some((DUPLICATE, "handshake: clone of a running node")),
        };
        // A refused client gets a hello too, which tells it the reason.
        let code = cause.map(|(code, _)| code);
        let ours = me.hello(hello.from, code, Side::Server, &session, &own.lineage);
        write_hello(&mut session, ours).await?;
        if let Some((_, cause)) = cause {
            return Err(invalid(cause));
        }
        me.verify_or_pin(&hello, session.key, None)?;
        let conn = Conn::new(session, hello.from, hello.store, hello.version);
        Ok(Caller::Peer(conn))
    };
    timeout(HELLO_TIMEOUT, greeting).await?
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::env::net::TcpListener;
    use crate::store::{StoreOptions, log_store};
    use std::future::ready;
    use std::path::PathBuf;
    use std::sync::atomic::{AtomicU64, Ordering};

    const SECRET: Option<Secret> = Some(Secret([7; 32]));
    const SECRETS_DIFFER: &str = "cluster secrets differ: use the same key file";
    const KEY_CHANGED: &str = "its node key has changed";
    const OWN_STORE_CHANGED: &str = "this node's data directory has changed: see dfsctl replace";
    const PEER_STORE_CHANGED: &str = "its data directory has changed: see dfsctl replace";

    pub struct Node {
        pub identity: LocalNode,
        pub dir: Dir,
    }

    pub struct Dir(pub PathBuf);

    impl Drop for Dir {
        fn drop(&mut self) {
            let _ = std::fs::remove_dir_all(&self.0);
        }
    }

    impl Node {
        /// Replaces the key, as if an attacker had copied everything else.
        fn with_key_of(self, other: &Node) -> Node {
            self.use_key(other.identity.credentials());
            self
        }

        fn use_key(&self, credentials: Arc<Credentials>) {
            *self.identity.credentials.lock() = credentials;
        }

        /// Returns the old credentials.
        fn rekey(&self) -> Arc<Credentials> {
            let old = self.identity.credentials();
            let next = old.successor().expect("key");
            self.identity.replace_key(next).expect("rekey");
            old
        }

        fn restart(self) -> Node {
            let Node { identity, dir } = self;
            let node = identity.node.0;
            drop(identity);
            open_node(dir, "test", node)
        }

        fn with_secret(mut self, secret: Option<Secret>) -> Node {
            self.identity.secret = secret;
            self
        }

        fn has_pinned(&self, node: u64) -> bool {
            let known_peers = self.identity.store.known_peers();
            known_peers.store_of(NodeId(node)).is_some()
        }
    }

    fn node_of(cluster: &str, node: u64) -> Node {
        static COUNT: AtomicU64 = AtomicU64::new(0);
        let count = COUNT.fetch_add(1, Ordering::Relaxed);
        let name = format!("dfsd-hello-{}.{count}", std::process::id());
        let dir = std::env::temp_dir().join(name);
        std::fs::create_dir(&dir).expect("mkdir");
        open_node(Dir(dir), cluster, node)
    }

    fn open_node(dir: Dir, cluster: &str, node: u64) -> Node {
        let mut opts = StoreOptions {
            map_size: 1 << 20,
            open_files: 16,
            log: log_store::LogOptions::default(),
        };
        opts.log.wal.segment_size = 1 << 16;
        let store = Store::open(&dir.0, cluster, NodeId(node), &opts).expect("store");
        let own = Credentials::load(&dir.0).expect("key");
        let identity = LocalNode {
            cluster: cluster.into(),
            node: NodeId(node),
            store: Arc::new(store),
            incarnation: Incarnation::new().expect("incarnation"),
            credentials: Mutex::new(Arc::new(own)),
            secret: SECRET,
            calls: Calls::default(),
        };
        Node { identity, dir }
    }

    pub fn me(node: u64) -> Node {
        node_of("test", node)
    }

    /// Runs a handshake and returns the client's and the server's result.
    pub async fn greet(from: &Node, to: NodeId, at: &Node) -> (io::Result<Conn>, io::Result<Conn>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("bind");
        let addr = listener.local_addr().expect("addr");
        let client = connect(&from.identity, to, addr, HELLO_TIMEOUT);
        tokio::join!(client, take(&listener, at))
    }

    async fn take(listener: &TcpListener, at: &Node) -> io::Result<Conn> {
        let (stream, from) = listener.accept().await.expect("accept");
        let status_of = |id, incarnation: Incarnation| {
            ready(match id {
                NodeId(1 | 2) => PeerStatus::Known,
                NodeId(4) => PeerStatus::Removed,
                NodeId(5) if incarnation != Incarnation::default() => PeerStatus::Duplicate,
                _ => PeerStatus::Unknown,
            })
        };
        match accept(&at.identity, status_of, stream, from.ip()).await? {
            Caller::Peer(conn) => Ok(conn),
            Caller::Joining(..) => Err(invalid("a new node")),
        }
    }

    pub fn run<F: Future>(f: F) -> F::Output {
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        let runtime = builder.worker_threads(2).enable_all().build();
        runtime.expect("runtime").block_on(f)
    }

    async fn both_accept(from: &Node, at: &Node) -> bool {
        let (client, server) = greet(from, at.identity.node, at).await;
        client.is_ok() && server.is_ok()
    }

    fn cause(conn: io::Result<Conn>) -> String {
        conn.err().expect("refused").to_string()
    }

    #[test]
    fn unknown_nodes_are_refused() {
        run(async {
            let at = me(2);
            for (from, to) in [(node_of("other", 1), 2), (me(1), 3), (me(7), 2)] {
                let (client, server) = greet(&from, NodeId(to), &at).await;
                assert!(client.is_err());
                assert!(server.is_err());
            }
            assert!(!at.has_pinned(1));
        });
    }

    #[test]
    fn a_refused_node_learns_the_reason() {
        run(async {
            let at = me(2);
            for (from, reason) in [
                (4, "this node was removed and is no member any more"),
                (5, "data directory: clone of a running node"),
            ] {
                let (client, server) = greet(&me(from), NodeId(2), &at).await;
                assert_eq!(cause(client), reason);
                assert!(server.is_err() && !at.has_pinned(from));
            }
        });
    }

    #[test]
    fn an_emptied_node_is_refused() {
        run(async {
            let a = me(1);
            let b = me(2);
            for _ in 0..2 {
                assert!(both_accept(&a, &b).await);
            }
            // Either side of the connection may be the one that remembers.
            let (client, server) = greet(&me(1), NodeId(2), &b).await;
            assert_eq!(cause(client), OWN_STORE_CHANGED);
            assert_eq!(cause(server), PEER_STORE_CHANGED);
            let (client, server) = greet(&a, NodeId(2), &me(2)).await;
            assert_eq!(cause(client), PEER_STORE_CHANGED);
            assert_eq!(cause(server), OWN_STORE_CHANGED);
            assert!(both_accept(&a, &b).await);
        });
    }

    #[test]
    fn the_first_handshake_needs_the_secret() {
        run(async {
            for secret in [None, Some(Secret([8; 32]))] {
                let a = me(1).with_secret(secret);
                let b = me(2);
                let (client, server) = greet(&a, NodeId(2), &b).await;
                assert_eq!(cause(client), SECRETS_DIFFER);
                assert_eq!(cause(server), SECRETS_DIFFER);
                assert!(!a.has_pinned(2) && !b.has_pinned(1));
            }
        });
    }

    #[test]
    fn peers_of_format_5_need_no_secret_unless_there_is_one() {
        let migrated = |node: u64, store: u64, secret| {
            let Node { identity, dir } = me(node);
            let path = dir.0.join("identity");
            let other = 3 - node;
            let text = std::fs::read_to_string(&path).expect("identity");
            let text = text.replace(&identity.store.id().to_string(), &format!("{store:016x}"));
            drop(identity);
            std::fs::write(path, text).expect("identity");
            std::fs::write(dir.0.join("peers"), format!("{other} {other:016x}\n")).expect("peers");
            open_node(dir, "test", node).with_secret(secret)
        };
        run(async {
            let cases = [(1, None, true), (9, None, false), (1, SECRET, false)];
            for (store, secret, is_accepted) in cases {
                let a = migrated(1, store, None);
                let b = migrated(2, 2, secret);
                let (_, server) = greet(&a, NodeId(2), &b).await;
                assert!(server.is_err(), "a caller is trusted");
                assert_eq!(greet(&b, NodeId(1), &a).await.0.is_ok(), is_accepted);
                assert_eq!(greet(&a, NodeId(2), &b).await.1.is_ok(), is_accepted);
                let pinned = b.identity.store.known_peers().key_of(NodeId(1));
                assert_eq!(pinned, is_accepted.then_some(a.identity.key()));
                let impostor = migrated(1, store, None);
                assert!(greet(&impostor, NodeId(2), &b).await.1.is_err());
            }
        });
    }

    #[test]
    fn later_handshakes_need_the_pinned_key() {
        run(async {
            let a = me(1);
            let b = me(2);
            assert!(both_accept(&a, &b).await);
            // An attacker who has the secret and the store IDs, but not the key.
            let thief = me(3);
            let a = a.with_key_of(&thief);
            let (client, server) = greet(&a, NodeId(2), &b).await;
            drop(client);
            assert_eq!(cause(server), KEY_CHANGED);
            // The owner of the key needs no secret.
            let own = Credentials::load(&a.dir.0).expect("key");
            let a = a.with_secret(None);
            a.use_key(Arc::new(own));
            assert!(both_accept(&a, &b).await);
            let b = b.with_key_of(&thief);
            let (client, _) = greet(&a, NodeId(2), &b).await;
            assert_eq!(cause(client), KEY_CHANGED);
        });
    }

    #[test]
    fn a_new_key_is_accepted_and_the_old_ones_never_again() {
        run(async {
            let a = me(1);
            let b = me(2);
            assert!(both_accept(&a, &b).await);
            let old_keys = [a.rekey(), a.rekey()];
            b.rekey();
            let a = a.restart();
            assert!(both_accept(&a, &b).await);
            let replaced = &b.identity.store.known_peers().replaced;
            replaced.insert(old_keys[0].key, old_keys[1].key);
            replaced.insert(old_keys[1].key, a.identity.key());
            replaced.save(&b.dir.0).expect("save");
            let b = b.restart();
            let pins = b.identity.store.known_peers();
            let store = a.identity.store.id();
            let new = a.identity.credentials();
            for old in old_keys {
                let stale = crate::fs::op::Identity {
                    store: store.0,
                    key: old.key.0,
                    addr: "192.0.2.1:7400".parse().expect("address"),
                };
                pins.pin_member(NodeId(1), &stale).expect("pin");
                assert!(pins.is_revoked(NodeId(1), store, old.key));
                assert!(!pins.is_revoked(NodeId(1), store, new.key));
                let rival = Arc::new(old.successor().expect("key"));
                for (key, refusal) in [(old, Refusal::KeyReplaced), (rival, Refusal::KeyChanged)] {
                    a.use_key(key);
                    assert_eq!(cause(greet(&a, NodeId(2), &b).await.1), refusal.to_string());
                    assert_eq!(cause(greet(&b, NodeId(1), &a).await.0), refusal.to_string());
                }
                a.use_key(new.clone());
                assert!(both_accept(&a, &b).await);
            }
        });
    }

    #[test]
    fn an_uncommitted_successor_does_not_lock_the_owner_out() {
        run(async {
            for remedy in ["dial old", "dial new", "commit", "restart"] {
                let a = me(1);
                let mut b = me(2);
                assert!(both_accept(&a, &b).await);
                let old = a.identity.credentials();
                let [new, rival] = [(); 2].map(|()| Arc::new(old.successor().expect("key")));
                let own = if remedy == "dial old" { &old } else { &new };
                a.use_key(rival.clone());
                assert!(both_accept(&a, &b).await);
                a.use_key(own.clone());
                assert!(!both_accept(&a, &b).await);
                let replaced = &b.identity.store.known_peers().replaced;
                replaced.save(&b.dir.0).expect("save");
                match remedy {
                    "commit" => assert!(replaced.insert(old.key, new.key)),
                    "restart" => b = b.restart(),
                    _ => assert!(both_accept(&b, &a).await, "{remedy}"),
                }
                assert!(both_accept(&a, &b).await, "{remedy}");
                let pins = b.identity.store.known_peers();
                assert!(pins.is_revoked(NodeId(1), a.identity.store.id(), rival.key));
            }
        });
    }

    #[test]
    fn a_node_is_no_clone_of_a_copy_with_its_old_key() {
        run(async {
            let a = me(5);
            let b = me(2);
            let pins = b.identity.store.known_peers();
            let store = a.identity.store.id();
            let old = a.rekey().key;
            pins.verify_or_pin(NodeId(5), store, old).expect("pin");
            assert!(both_accept(&a, &b).await);
            assert!(pins.is_revoked(NodeId(5), store, old));
        });
    }

    /// A man in the middle relays the hellos between two TLS sessions.
    #[test]
    fn a_relayed_proof_is_rejected() {
        run(async {
            let a = me(1);
            let b = me(2);
            let thief = me(3);
            let front = TcpListener::bind("127.0.0.1:0").await.expect("bind");
            let back = TcpListener::bind("127.0.0.1:0").await.expect("bind");
            let front_addr = front.local_addr();
            let back_addr = back.local_addr();
            let front_addr = front_addr.expect("addr");
            let back_addr = back_addr.expect("addr");
            let between = async {
                let own = thief.identity.credentials();
                let tls = &own.tls;
                let stream = front.accept().await.expect("accept").0;
                let mut one = tls.accept(stream).await.expect("accept").stream;
                let stream = TcpStream::connect(back_addr).await.expect("connect");
                let mut other = tls.connect(stream).await.expect("connect").stream;
                let _ = tokio::io::copy_bidirectional(&mut one, &mut other).await;
            };
            let client = connect(&a.identity, NodeId(2), front_addr, HELLO_TIMEOUT);
            let (client, server, ()) = tokio::join!(client, take(&back, &b), between);
            assert_eq!(cause(client), SECRETS_DIFFER);
            assert_eq!(cause(server), SECRETS_DIFFER);
            assert!(!a.has_pinned(2) && !b.has_pinned(1));
        });
    }

    #[test]
    fn a_plaintext_hello_gets_no_reply() {
        run(async {
            let at = me(2);
            let listener = TcpListener::bind("127.0.0.1:0").await.expect("bind");
            let addr = listener.local_addr().expect("addr");
            let older = async {
                let mut stream = TcpStream::connect(addr).await.expect("connect");
                let mut hello = [0; 112];
                hello[..8].copy_from_slice(MAGIC);
                stream.write_all(&hello).await.expect("write");
                let mut answer = Vec::new();
                let _ = stream.read_to_end(&mut answer).await;
                answer
            };
            let (answer, server) = tokio::join!(older, take(&listener, &at));
            assert!(server.is_err());
            // At most a TLS alert.
            assert!(answer.len() <= 7, "{answer:?}");
        });
    }
}
