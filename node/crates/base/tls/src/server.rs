//! A TLS server whose certificate can be replaced without downtime.

use std::io;
use std::sync::Arc;

use parking_lot::RwLock;
use rustls::ServerConfig;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsAcceptor;

use crate::protocol::Protocol;
use crate::{CertificatePair, provider};

/// An accepted TLS connection.
pub type ServerStream<S> = tokio_rustls::server::TlsStream<S>;

/// A TLS acceptor. Cheap to clone; all clones share one certificate.
#[derive(Clone)]
pub struct TlsServer {
    certificate: Arc<CurrentCertificate>,
    acceptor: TlsAcceptor,
}

impl TlsServer {
    /// Negotiates the first of `protocols` that the client supports. Does not request client certificates.
    pub fn new(pair: &CertificatePair, protocols: &[Protocol]) -> Result<TlsServer, rustls::Error> {
        TlsServer::without_certificate(protocols).inspect(|server| server.set_certificate(pair))
    }

    /// All handshakes fail until [`TlsServer::set_certificate`] is called.
    pub fn without_certificate(protocols: &[Protocol]) -> Result<TlsServer, rustls::Error> {
        let certificate = Arc::new(CurrentCertificate(RwLock::new(None)));
        let builder = ServerConfig::builder_with_provider(provider()).with_safe_default_protocol_versions()?;
        let mut config = builder.with_no_client_auth().with_cert_resolver(certificate.clone());
        config.alpn_protocols = protocols.iter().map(|protocol| protocol.alpn_id().to_vec()).collect();
        Ok(TlsServer { certificate, acceptor: TlsAcceptor::from(Arc::new(config)) })
    }

    /// Applies to new handshakes. Existing connections are unaffected.
    pub fn set_certificate(&self, pair: &CertificatePair) {
        *self.certificate.0.write() = Some(pair.certified.clone());
    }

    /// Performs the handshake. A client can stall it forever, so the caller must set a deadline.
    pub async fn accept<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        stream: S,
    ) -> io::Result<(ServerStream<S>, Protocol)> {
        let stream = self.acceptor.accept(stream).await?;
        let protocol = Protocol::from_alpn(stream.get_ref().1.alpn_protocol());
        Ok((stream, protocol))
    }
}

#[derive(Debug)]
struct CurrentCertificate(RwLock<Option<Arc<CertifiedKey>>>);

impl ResolvesServerCert for CurrentCertificate {
    fn resolve(&self, _hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        self.0.read().clone()
    }
}
