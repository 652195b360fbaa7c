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

//! Mutually authenticated TLS 1.3 between nodes.  It uses no X.509: each side proves that
//! it owns a raw public key (RFC 7250), and handshake.rs decides whether that key is the right one.

use crate::env::net::TcpStream;
use crate::env::tuning;
use crate::store::datadir::key::PublicKey;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{AlwaysResolvesClientRawPublicKeys, Resumption};
use rustls::crypto::{WebPkiSupportedAlgorithms, ring, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{
    CertificateDer, PrivatePkcs8KeyDer, ServerName, SubjectPublicKeyInfoDer, UnixTime,
};
use rustls::server::AlwaysResolvesServerRawPublicKeys;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::sign::CertifiedKey;
use rustls::version::TLS13;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName, Error, ServerConfig,
    SignatureScheme,
};
use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;
use tokio::io::BufReader;
use tokio_rustls::{TlsAcceptor, TlsConnector};

/// The bytes that precede the key in an Ed25519 SubjectPublicKeyInfo (RFC 8410).
const ED25519: [u8; 12] = [
    0x30, 0x2a, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x03, 0x21, 0x00,
];
/// The size of the read buffer; rustls alone would read 4096 bytes at a time.
const READ_MAX: usize = 64 << 10;
/// The label for exported keying material (RFC 8446, section 7.5).
const LABEL: &[u8] = b"EXPORTER-dfsd-hello";

/// This node's TLS client and server configuration.
pub struct Tls {
    connector: TlsConnector,
    acceptor: TlsAcceptor,
}

pub type TlsStream = tokio_rustls::TlsStream<BufReader<TcpStream>>;

/// A TLS connection whose other side has proven that it owns `key`.
pub struct Session {
    pub stream: TlsStream,
    pub key: PublicKey,
    /// The channel binding: equal on both sides of this session, and different in any other, such
    /// as the two sessions of a man in the middle.
    pub binding: [u8; 32],
}

impl Tls {
    /// Configures mutual TLS 1.3 with raw public keys, from this node's Ed25519 key pair in PKCS #8
    /// form.  Any key that the other side owns is accepted; handshake.rs checks whose it is.
    pub fn new(pkcs8: &[u8]) -> Result<Tls, Error> {
        #[expect(
            deprecated,
            reason = "no key exchange that withstands quantum computers; others do not build everywhere"
        )]
        let mut provider = ring::default_provider();
        if tuning::is_simulated() {
            // The default, P-384, would take a third of the simulator's time.
            provider.kx_groups = vec![ring::kx_group::X25519];
        }
        let provider = Arc::new(provider);
        let any = Arc::new(AnyKey(provider.signature_verification_algorithms));
        let key = ring::sign::any_eddsa_type(&PrivatePkcs8KeyDer::from(pkcs8))?;
        let public = key.public_key();
        let public = public.ok_or(Error::General("no public key".into()))?;
        let certs = vec![CertificateDer::from(public.to_vec())];
        let key = Arc::new(CertifiedKey::new(certs, key));

        let own_key = AlwaysResolvesClientRawPublicKeys::new(key.clone());
        let mut client = ClientConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(&[&TLS13])?
            .dangerous()
            .with_custom_certificate_verifier(any.clone())
            .with_client_cert_resolver(Arc::new(own_key));
        client.enable_sni = false;
        // Without resumption, every session proves the keys again.
        client.resumption = Resumption::disabled();
        let mut server = ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&TLS13])?
            .with_client_cert_verifier(any)
            .with_cert_resolver(Arc::new(AlwaysResolvesServerRawPublicKeys::new(key)));
        server.send_tls13_tickets = 0;
        Ok(Tls {
            connector: Arc::new(client).into(),
            acceptor: Arc::new(server).into(),
        })
    }

    /// Runs the client side of the TLS handshake.  The caller must check the server's key.
    pub async fn connect(&self, stream: TcpStream) -> io::Result<Session> {
        // rustls requires a name.  It is neither sent nor checked.
        let name = ServerName::from(std::net::IpAddr::from(Ipv4Addr::UNSPECIFIED));
        let stream = BufReader::with_capacity(READ_MAX, stream);
        let stream = self.connector.connect(name, stream).await;
        let stream = stream.map_err(eof_as_reset)?;
        let (_, tls) = stream.get_ref();
        let binding = tls.export_keying_material([0; 32], LABEL, None);
        session(stream.into(), binding)
    }

    /// Runs the server side of the TLS handshake.  The caller must check the client's key.
    pub async fn accept(&self, stream: TcpStream) -> io::Result<Session> {
        let stream = BufReader::with_capacity(READ_MAX, stream);
        let stream = self.acceptor.accept(stream).await?;
        let (_, tls) = stream.get_ref();
        let binding = tls.export_keying_material([0; 32], LABEL, None);
        session(stream.into(), binding)
    }
}

/// Reports an EOF in the TLS handshake as a reset: a restarting peer closes unserved connections.
fn eof_as_reset(e: io::Error) -> io::Error {
    match e.kind() {
        io::ErrorKind::UnexpectedEof => io::ErrorKind::ConnectionReset.into(),
        _ => e,
    }
}

/// Bundles an established TLS stream with the other side's public key and the channel binding.
fn session(stream: TlsStream, binding: Result<[u8; 32], Error>) -> io::Result<Session> {
    let certs = stream.get_ref().1.peer_certificates();
    let key = certs.and_then(|certs| public_key(certs.first()?));
    Ok(Session {
        key: key.ok_or_else(|| io::Error::other("TLS: no key"))?,
        binding: binding.map_err(io::Error::other)?,
        stream,
    })
}

/// Extracts the key from a DER SubjectPublicKeyInfo; None unless it is an Ed25519 key.
fn public_key(info: &[u8]) -> Option<PublicKey> {
    let key = info.strip_prefix(&ED25519)?;
    key.try_into().ok().map(PublicKey)
}

/// rustls passes a raw public key in place of a certificate.
type RawKey<'a> = CertificateDer<'a>;
type Signed = DigitallySignedStruct;
type Verified = Result<HandshakeSignatureValid, Error>;

/// A verifier that accepts any Ed25519 key with which the other side can sign.
#[derive(Debug)]
struct AnyKey(WebPkiSupportedAlgorithms);

impl AnyKey {
    /// Accepts any well-formed Ed25519 public key; handshake.rs checks whose it is.
    fn check(&self, info: &[u8]) -> Result<(), Error> {
        let key = public_key(info);
        key.map(|_| ()).ok_or(CertificateError::BadEncoding.into())
    }

    /// Verifies the other side's handshake signature over `message` with its raw public key,
    /// `info`.
    fn verify(&self, message: &[u8], info: &RawKey<'_>, signed: &Signed) -> Verified {
        let key = SubjectPublicKeyInfoDer::from(info.as_ref());
        verify_tls13_signature_with_raw_key(message, &key, signed, &self.0)
    }
}

/// Required by the verifier traits, but never called: only TLS 1.3 is enabled.
fn no_tls12() -> Verified {
    Err(Error::General("TLS 1.2".into()))
}

impl ServerCertVerifier for AnyKey {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.check(end_entity)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(&self, _: &[u8], _: &RawKey<'_>, _: &Signed) -> Verified {
        no_tls12()
    }

    fn verify_tls13_signature(&self, msg: &[u8], key: &RawKey<'_>, signed: &Signed) -> Verified {
        self.verify(msg, key, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519]
    }

    fn requires_raw_public_keys(&self) -> bool {
        true
    }
}

impl ClientCertVerifier for AnyKey {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.check(end_entity)?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(&self, _: &[u8], _: &RawKey<'_>, _: &Signed) -> Verified {
        no_tls12()
    }

    fn verify_tls13_signature(&self, msg: &[u8], key: &RawKey<'_>, signed: &Signed) -> Verified {
        self.verify(msg, key, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519]
    }

    fn requires_raw_public_keys(&self) -> bool {
        true
    }
}
