//! Mutual TLS (mTLS) between nodes, and from operators. Only TLS 1.3 is allowed. Session resumption is disabled,
//! because a resumed session would reuse an authentication that may have been revoked.

use std::io;
use std::sync::Arc;

use domain::KeyId;
use parking_lot::Mutex;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{Resumption, WebPkiServerVerifier};
use rustls::crypto::verify_tls13_signature;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::NoServerSessionStorage;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::version::TLS13;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName, Error, ServerConfig, SignatureScheme,
};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use crate::ca::{ANY_MEMBER, NodeName, PublicKey, TrustAnchor, VERIFICATION_TIME};
use crate::client::ClientStream;
use crate::key::{Key, KeyError, certificate_key_id, key_error};
use crate::protocol::Protocol;
use crate::provider;
use crate::server::ServerStream;

/// The key and certificate chain that one end presents.
#[derive(Clone, Debug)]
pub struct PeerCredentials {
    key: Key,
    chain: Vec<CertificateDer<'static>>,
}

impl PeerCredentials {
    /// A key without a CA-issued certificate, as an operator or a joining node has.
    pub fn from_key(key: &Key) -> PeerCredentials {
        PeerCredentials { key: key.clone(), chain: vec![key.bare_certificate()] }
    }

    /// A member's identity. The chain includes the CA certificate, because a joining node knows only its fingerprint.
    pub fn for_node(key: &Key, certificate: &[u8], ca: &TrustAnchor) -> PeerCredentials {
        let leaf = CertificateDer::from(certificate.to_vec());
        PeerCredentials { key: key.clone(), chain: vec![leaf, ca.certificate()] }
    }
}

/// The client of an accepted connection.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Caller {
    /// The client's identity, if this cluster's CA issued its certificate.
    pub node: Option<NodeName>,
    /// The unverified identity in its certificate, which may be forged or from another CA.
    pub claimed: Option<NodeName>,
    /// The key that the client authenticated with, if any.
    pub public_key: Option<PublicKey>,
}

/// The ALPN id of HTTP/2 on a connection for transfers, which a node keeps away from the threads that run Raft.
const TRANSFER_PROTOCOL: &[u8] = b"longshore-transfer";

/// Other connections choose plain HTTP/2.
fn transfer_protocols() -> Vec<Vec<u8>> {
    vec![TRANSFER_PROTOCOL.to_vec(), Protocol::Http2.alpn_id().to_vec()]
}

/// Accepts TLS connections from members, operators and joining nodes. Cheap to clone.
#[derive(Clone, derive_more::Debug)]
#[debug("PeerServer")]
pub struct PeerServer {
    acceptor: TlsAcceptor,
    ca: TrustAnchor,
}

impl PeerServer {
    /// Presents a node certificate, and requests client certificates.
    pub fn new(credentials: &PeerCredentials, ca: &TrustAnchor) -> Result<PeerServer, KeyError> {
        let builder = ServerConfig::builder_with_provider(provider()).with_protocol_versions(&[&TLS13]);
        let chain = credentials.chain.clone();
        let mut config = builder
            .map_err(key_error)?
            .with_client_cert_verifier(Arc::new(AcceptAnyClientKey))
            .with_single_cert(chain, credentials.key.to_der())
            .map_err(key_error)?;
        config.alpn_protocols = transfer_protocols();
        // Security control: no-peer-session-resumption
        (config.send_tls13_tickets, config.session_storage) = (0, Arc::new(NoServerSessionStorage {}));
        Ok(PeerServer { acceptor: TlsAcceptor::from(Arc::new(config)), ca: ca.clone() })
    }

    /// Performs the handshake. A client can stall it forever, so the caller must set a deadline.
    pub async fn accept<S: AsyncRead + AsyncWrite + Unpin>(&self, stream: S) -> io::Result<(ServerStream<S>, Caller)> {
        let stream = self.acceptor.accept(stream).await?;
        let certificate = stream.get_ref().1.peer_certificates().and_then(|chain| chain.first());
        let caller = Caller {
            node: certificate.and_then(|leaf| self.ca.verify_node(leaf)),
            claimed: certificate.and_then(NodeName::from_unverified),
            public_key: certificate.and_then(PublicKey::from_certificate),
        };
        Ok((stream, caller))
    }

    /// True if the client is one of [`PeerClient::for_transfers`].
    pub fn is_for_transfers<S>(stream: &ServerStream<S>) -> bool {
        stream.get_ref().1.alpn_protocol() == Some(TRANSFER_PROTOCOL)
    }
}

/// The handshake signature checks, which rustls declares separately for its client and server verifiers.
macro_rules! verify_tls13_only {
    () => {
        fn verify_tls12_signature(
            &self,
            _message: &[u8],
            _certificate: &CertificateDer<'_>,
            _signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            Err(Error::General("only TLS 1.3 is supported".to_owned()))
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            verify_tls13_signature(message, certificate, signed, &provider().signature_verification_algorithms)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            provider().signature_verification_algorithms.supported_schemes()
        }
    };
}

/// Accepts any client certificate, or none. Each request is authorized separately.
#[derive(Debug)]
struct AcceptAnyClientKey;

impl ClientCertVerifier for AcceptAnyClientKey {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        certificate_key_id(leaf).ok_or(CertificateError::BadEncoding)?;
        Ok(ClientCertVerified::assertion())
    }

    verify_tls13_only!();
}

/// Which servers a client trusts.
#[derive(Clone, Debug)]
pub enum PeerTrust {
    /// Nodes certified by one of these CAs or a successor, and servers with one of these keys.
    Members(Vec<TrustAnchor>, Vec<KeyId>),
    /// Like `Members`, plus the nodes of a cluster restored from a state with this secret. Any holder of a backup can
    /// pass this check.
    MembersOrRestored(TrustAnchor, Vec<KeyId>, Vec<u8>),
    /// Nodes certified by the CA with this key fingerprint.
    CaFingerprint(KeyId),
}

/// A server whose certificate was accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VerifiedServer {
    /// The server's key.
    pub node: KeyId,
    /// The key of the trusted CA, or None if the server's own key was pinned.
    pub ca: Option<KeyId>,
}

/// Opens mTLS connections to nodes. Cheap to clone.
#[derive(Clone, derive_more::Debug)]
#[debug("PeerClient")]
pub struct PeerClient {
    config: Arc<ClientConfig>,
    last_verified: Arc<Mutex<Option<VerifiedServer>>>,
}

impl PeerClient {
    pub fn new(credentials: &PeerCredentials, trust: PeerTrust) -> Result<PeerClient, KeyError> {
        let builder = ClientConfig::builder_with_provider(provider()).with_protocol_versions(&[&TLS13]);
        let last_verified = Arc::<Mutex<Option<VerifiedServer>>>::default();
        let mut config = builder
            .map_err(key_error)?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(MemberVerifier { trust, last_verified: last_verified.clone() }))
            .with_client_auth_cert(credentials.chain.clone(), credentials.key.to_der())
            .map_err(key_error)?;
        config.alpn_protocols = vec![Protocol::Http2.alpn_id().to_vec()];
        config.resumption = Resumption::disabled();
        Ok(PeerClient { config: Arc::new(config), last_verified })
    }

    /// The server whose certificate was accepted most recently.
    pub fn last_verified(&self) -> Option<VerifiedServer> {
        *self.last_verified.lock()
    }

    /// A client that trusts only these server keys, and no CA. An attacker with a former CA key cannot impersonate such
    /// a server.
    #[must_use]
    pub fn pinned(&self, keys: Vec<KeyId>) -> PeerClient {
        self.trusting(PeerTrust::Members(Vec::new(), keys))
    }

    /// A client with the same key that trusts other servers.
    #[must_use]
    pub fn trusting(&self, trust: PeerTrust) -> PeerClient {
        let mut config = ClientConfig::clone(&self.config);
        let last_verified = Arc::<Mutex<Option<VerifiedServer>>>::default();
        let verifier = MemberVerifier { trust, last_verified: last_verified.clone() };
        config.dangerous().set_certificate_verifier(Arc::new(verifier));
        PeerClient { config: Arc::new(config), last_verified }
    }

    /// A client that tells the server that its connections carry no Raft messages.
    #[must_use]
    pub fn for_transfers(&self) -> PeerClient {
        let mut config = ClientConfig::clone(&self.config);
        config.alpn_protocols = transfer_protocols();
        PeerClient { config: Arc::new(config), last_verified: self.last_verified.clone() }
    }

    /// Performs the handshake with `node`, or with any member if it is None. The caller sets the deadline.
    pub async fn connect<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        node: Option<&NodeName>,
        stream: S,
    ) -> io::Result<ClientStream<S>> {
        let host = node.map_or_else(|| ANY_MEMBER.to_owned(), NodeName::host);
        let host = ServerName::try_from(host).map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))?;
        TlsConnector::from(self.config.clone()).connect(host, stream).await
    }
}

/// Verifies server certificates against a [`PeerTrust`].
#[derive(Debug)]
struct MemberVerifier {
    trust: PeerTrust,
    last_verified: Arc<Mutex<Option<VerifiedServer>>>,
}

fn verify_chain(anchor: &TrustAnchor, leaf: &CertificateDer<'_>, name: &ServerName<'_>) -> Result<(), Error> {
    let verifier = WebPkiServerVerifier::builder_with_provider(anchor.roots.clone(), provider()).build();
    let verifier = verifier.map_err(|error| Error::General(error.to_string()))?;
    verifier.verify_server_cert(leaf, &[], name, &[], VERIFICATION_TIME).map(drop)
}

impl ServerCertVerifier for MemberVerifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let unknown = Error::from(CertificateError::UnknownIssuer);
        let node = certificate_key_id(leaf).ok_or(CertificateError::BadEncoding)?;
        // A node always sends its CA certificate after its own.
        let issuer = || TrustAnchor::from_der(intermediates.first()?).ok();
        let is_same_or_later =
            |issuer: &TrustAnchor, anchor: &TrustAnchor| issuer.key_id() == anchor.key_id() || issuer.succeeds(anchor);
        let ca = match &self.trust {
            // Security control: peer-key-pinning
            PeerTrust::Members(_, keys) if keys.contains(&node) => None,
            PeerTrust::MembersOrRestored(_, keys, _) if keys.contains(&node) => None,
            PeerTrust::Members(anchors, _) => {
                let issuer = issuer().ok_or_else(|| unknown.clone())?;
                let trusted = anchors.iter().find(|anchor| is_same_or_later(&issuer, anchor)).ok_or(unknown)?;
                verify_chain(&issuer, leaf, name)?;
                Some(trusted.key_id())
            }
            PeerTrust::MembersOrRestored(anchor, _, secret) => {
                let is_trusted =
                    |issuer: &TrustAnchor| is_same_or_later(issuer, anchor) || issuer.is_restored_from(secret);
                verify_chain(&issuer().filter(is_trusted).ok_or(unknown)?, leaf, name)?;
                Some(anchor.key_id())
            }
            PeerTrust::CaFingerprint(key) => {
                // Security control: join-ca-fingerprint
                let ca = intermediates.iter().find(|other| certificate_key_id(other) == Some(*key)).ok_or(unknown)?;
                let anchor = TrustAnchor::from_der(ca).map_err(|_| Error::from(CertificateError::BadEncoding))?;
                verify_chain(&anchor, leaf, name)?;
                Some(*key)
            }
        };
        *self.last_verified.lock() = Some(VerifiedServer { node, ca });
        Ok(ServerCertVerified::assertion())
    }

    verify_tls13_only!();
}

#[cfg(test)]
mod tests {
    use domain::{ClusterId, Incarnation, NodeId};
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;
    use crate::ClusterCa;

    const CLUSTER: ClusterId = ClusterId([7; 16]);

    fn name(incarnation: u32, node: u64) -> NodeName {
        NodeName { cluster: CLUSTER, incarnation: Incarnation(incarnation), node: NodeId(node) }
    }

    struct Node {
        key: Key,
        credentials: PeerCredentials,
    }

    fn node(ca: &ClusterCa, name: &NodeName) -> Node {
        let key = Key::generate();
        let signed = ca.sign(name, &PublicKey::from_key(&key)).expect("signed");
        let credentials = PeerCredentials::for_node(&key, &signed, ca.anchor());
        Node { key, credentials }
    }

    /// Connects `client` to `server`, and returns the caller that the server saw.
    async fn handshake(
        client: &PeerClient,
        expected: Option<&NodeName>,
        server: &PeerServer,
    ) -> Result<Caller, String> {
        let (client_io, server_io) = tokio::io::duplex(16 * 1024);
        let (connected, accepted) = tokio::join!(
            async {
                let mut stream = client.connect(expected, client_io).await?;
                stream.write_all(b"ping").await?;
                stream.flush().await?;
                Ok::<_, io::Error>(stream)
            },
            async {
                let (mut stream, caller) = server.accept(server_io).await?;
                stream.read_exact(&mut [0; 4]).await?;
                Ok::<_, io::Error>((stream, caller))
            }
        );
        match (connected, accepted) {
            (Ok(_), Ok((_, caller))) => Ok(caller),
            (connected, accepted) => Err(format!("{:?}, {:?}", connected.err(), accepted.err())),
        }
    }

    #[tokio::test]
    async fn handshake_authenticates_both_ends() {
        let ca = ClusterCa::generate(CLUSTER);
        let anchor = ca.anchor().clone();
        let (one, two) = (node(&ca, &name(1, 1)), node(&ca, &name(1, 2)));
        let server = PeerServer::new(&one.credentials, &anchor).expect("a server");
        let trust = || PeerTrust::Members(vec![anchor.clone()], Vec::new());
        let client = PeerClient::new(&two.credentials, trust()).expect("a client");
        let caller = handshake(&client, Some(&name(1, 1)), &server).await.expect("the handshake succeeds");
        assert_eq!(
            (caller.node, caller.public_key.map(|public_key| public_key.id())),
            (Some(name(1, 2)), Some(two.key.id()))
        );
        assert!(handshake(&client, None, &server).await.is_ok(), "any member is accepted");
        for (expected, reason) in [(name(1, 3), "another node"), (name(2, 1), "the node of another incarnation")] {
            assert!(handshake(&client, Some(&expected), &server).await.is_err(), "{reason}");
        }
        let reason = |ca| Some(VerifiedServer { node: one.key.id(), ca });
        assert_eq!(client.last_verified(), reason(Some(anchor.key_id())));
        // Pinning ignores the name, and rejects all other keys.
        let pinned = |key: &Key| client.pinned(vec![key.id()]);
        assert!(handshake(&pinned(&one.key), Some(&name(1, 3)), &server).await.is_ok());
        assert!(
            handshake(&pinned(&two.key), Some(&name(1, 1)), &server).await.is_err(),
            "a CA-issued certificate does not override a pin"
        );
        // An operator or a joining node is identified only by its key.
        let key = Key::generate();
        let operator = PeerClient::new(&PeerCredentials::from_key(&key), PeerTrust::CaFingerprint(anchor.key_id()))
            .expect("a client");
        let caller = handshake(&operator, None, &server).await.expect("the handshake succeeds");
        assert_eq!((caller.node, caller.public_key.map(|public_key| public_key.id())), (None, Some(key.id())));
    }

    #[tokio::test]
    async fn member_cannot_be_impersonated() {
        let (ca, other) = (ClusterCa::generate(CLUSTER), ClusterCa::generate(CLUSTER));
        let twin = node(&other, &name(1, 1));
        let server = PeerServer::new(&twin.credentials, other.anchor()).expect("a server");
        let credentials = PeerCredentials::from_key(&Key::generate());
        for trust in
            [PeerTrust::CaFingerprint(ca.anchor().key_id()), PeerTrust::Members(vec![ca.anchor().clone()], Vec::new())]
        {
            let client = PeerClient::new(&credentials, trust).expect("a client");
            assert!(handshake(&client, None, &server).await.is_err(), "another CA with the same name");
        }
        // A valid certificate without its private key.
        let real = node(&ca, &name(1, 1));
        let stolen = PeerCredentials { key: Key::generate(), chain: real.credentials.chain.clone() };
        assert!(PeerServer::new(&stolen, ca.anchor()).is_err());
        // A self-signed certificate, sent together with the real CA certificate.
        let key = Key::generate();
        let posing = PeerCredentials {
            key: key.clone(),
            chain: vec![key.bare_certificate(), real.credentials.chain[1].clone()],
        };
        let server = PeerServer::new(&posing, ca.anchor()).expect("a server");
        let client = PeerClient::new(&credentials, PeerTrust::CaFingerprint(ca.anchor().key_id())).expect("a client");
        assert!(handshake(&client, None, &server).await.is_err(), "the CA did not sign the leaf");
        // A client certified by another CA has no verified identity.
        let server = PeerServer::new(&real.credentials, ca.anchor()).expect("a server");
        let anchor = ca.anchor().clone();
        let client =
            PeerClient::new(&twin.credentials, PeerTrust::Members(vec![anchor], Vec::new())).expect("a client");
        let caller = handshake(&client, None, &server).await.expect("the handshake succeeds");
        assert_eq!((caller.node, caller.claimed), (None, Some(name(1, 1))));
    }

    #[tokio::test]
    async fn no_session_is_resumed() {
        let ca = ClusterCa::generate(CLUSTER);
        let (one, two) = (node(&ca, &name(1, 1)), node(&ca, &name(1, 2)));
        let server = PeerServer::new(&one.credentials, ca.anchor()).expect("a server");
        let mut client =
            PeerClient::new(&two.credentials, PeerTrust::CaFingerprint(ca.anchor().key_id())).expect("a client");
        // Act like a removed node that tries to resume its old session.
        Arc::make_mut(&mut client.config).resumption = Resumption::default();
        for _ in 0..2 {
            let (client_io, server_io) = tokio::io::duplex(16 * 1024);
            let (connected, accepted) = tokio::join!(client.connect(None, client_io), server.accept(server_io));
            let (mut client_io, (mut server_io, _)) = (connected.expect("connected"), accepted.expect("accepted"));
            // Any session tickets would arrive before this data.
            server_io.write_all(b"pong").await.and(server_io.flush().await).expect("written");
            client_io.read_exact(&mut [0; 4]).await.expect("read");
            let seen = client_io.get_ref().1;
            assert_eq!((seen.handshake_kind(), seen.tls13_tickets_received()), (Some(rustls::HandshakeKind::Full), 0));
        }
    }
}
