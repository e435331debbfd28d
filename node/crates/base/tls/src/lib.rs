//! Layer 1: TLS, certificates, and the outbound HTTP client. This is the only crate that uses rustls.
//!
//! ```text
//! dial                      the gRPC connector for nodes
//! congestion                selects BBR for distant connections
//! tcp_info                  the kernel's statistics of connections
//! peer                      mTLS between nodes, and from operators
//! https                     small requests to identity providers
//! web                       the HTTP client for all outbound requests
//! tcp                       opens every outbound connection, by racing its addresses
//! resolver                  name lookups, with their own deadline and the last good addresses
//! proxy, egress             which requests go through a proxy; which addresses they may reach
//! drill                     refuses all outbound connections in a restore drill
//! server, client            TLS for the registry listener, and to external servers
//! ca                        the cluster's internal certificate authority
//! token_proof, self_signed  proof of a join or enrollment token; self-signed certificates
//! key, seal                 keys of nodes and operators; encryption of secrets at rest
//! certificate               a server's certificate chain and key
//! pem                       PEM parsing
//! handshake                 classification of handshake errors
//! protocol                  ALPN protocols
//! ```

mod ca;
mod certificate;
mod client;
pub mod congestion;
mod dial;
pub mod drill;
pub mod egress;
mod handshake;
mod https;
mod key;
mod peer;
mod pem;
mod protocol;
mod proxy;
pub mod resolver;
mod seal;
mod self_signed;
mod server;
pub mod tcp;
pub mod tcp_info;
mod token_proof;
mod web;

pub use ca::{ClusterCa, NodeName, PublicKey, TrustAnchor};
pub use certificate::{CertificatePair, CertificatePairError};
pub use client::{Client, ClientStream, TrustError};
pub use dial::{PeerDialer, SAFE_MTU};
pub use handshake::{HandshakeFailure, classify_handshake_error};
pub use https::{HttpsClient, HttpsError, HttpsLimits, HttpsResponse};
pub use key::{Key, KeyError};
pub use peer::{Caller, PeerClient, PeerCredentials, PeerServer, PeerTrust, VerifiedServer};
pub use pem::{pem_text, repair_stored_pem};
pub use protocol::Protocol;
pub use seal::ClusterKey;
pub use self_signed::{SelfSignedCertificate, generate_self_signed};
pub use server::{ServerStream, TlsServer};
pub use token_proof::{sign_token_proof, token_id_from_secret, verify_token_proof};
pub use url::Url;
pub use web::{Route, WebBody, WebClient, WebError, retry_after_s, web_body};
pub use zeroize::Zeroizing;

use std::sync::Arc;

use rustls::CipherSuite;
use rustls::crypto::CryptoProvider;

/// The ring provider. It is always passed explicitly, because another library could change the process-wide default.
#[expect(deprecated, reason = "ring lacks post-quantum key exchange; see docs/internals/decisions.md")]
fn provider() -> Arc<CryptoProvider> {
    let mut provider = rustls::crypto::ring::default_provider();
    // AES-128 costs less CPU time than AES-256, and Go's clients and servers prefer it too.
    provider.cipher_suites.sort_by_key(|suite| suite.suite() != CipherSuite::TLS13_AES_128_GCM_SHA256);
    Arc::new(provider)
}
