//! The end of a connection that others make: shows a certificate, and changes it without a pause.

use std::io;
use std::sync::{Arc, PoisonError, RwLock};

use rustls::ServerConfig;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsAcceptor;

use crate::protocol::Protocol;
use crate::{Pair, provider};

/// An encrypted connection that a client made.
pub type ServerStream<S> = tokio_rustls::server::TlsStream<S>;

/// Takes encrypted connections. Cheap to clone; all clones show the same certificate.
#[derive(Clone)]
pub struct Server {
    shown: Arc<Shown>,
    acceptor: TlsAcceptor,
}

impl Server {
    /// Shows `pair`, and speaks the first of `protocols` that a client knows. Clients are not asked who they are.
    pub fn new(pair: &Pair, protocols: &[Protocol]) -> Result<Server, rustls::Error> {
        Server::blank(protocols).inspect(|server| server.show(pair))
    }

    /// The same without a certificate: it ends every handshake until it is given one to [show](Server::show).
    pub fn blank(protocols: &[Protocol]) -> Result<Server, rustls::Error> {
        let shown = Arc::new(Shown(RwLock::new(None)));
        let builder = ServerConfig::builder_with_provider(provider()).with_safe_default_protocol_versions()?;
        let mut config = builder.with_no_client_auth().with_cert_resolver(shown.clone());
        config.alpn_protocols = protocols.iter().map(|protocol| protocol.name().to_vec()).collect();
        Ok(Server { shown, acceptor: TlsAcceptor::from(Arc::new(config)) })
    }

    /// Shows another pair from now on. Connections that stand go on.
    pub fn show(&self, pair: &Pair) {
        *self.shown.0.write().unwrap_or_else(PoisonError::into_inner) = Some(pair.certified.clone());
    }

    /// The server's part of the handshake. It takes as long as the client likes: give it a deadline.
    pub async fn accept<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        stream: S,
    ) -> io::Result<(ServerStream<S>, Protocol)> {
        let stream = self.acceptor.accept(stream).await?;
        let protocol = Protocol::of(stream.get_ref().1.alpn_protocol());
        Ok((stream, protocol))
    }
}

/// What is shown to clients now.
#[derive(Debug)]
struct Shown(RwLock<Option<Arc<CertifiedKey>>>);

impl ResolvesServerCert for Shown {
    fn resolve(&self, _hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        self.0.read().unwrap_or_else(PoisonError::into_inner).clone()
    }
}
