//! A TLS client for external servers, which verifies their certificate chain and host name.

use std::fs::File;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsConnector;

use crate::protocol::Protocol;
use crate::{pem, provider};

/// An encrypted connection to a server.
pub type ClientStream<S> = tokio_rustls::client::TlsStream<S>;

/// Why a trust store could not be built.
#[derive(Debug, thiserror::Error)]
pub enum TrustError {
    /// The CA bundle is invalid or empty.
    #[error("the CA bundle cannot be used: {reason}")]
    InvalidBundle { reason: String },
    #[error("no CA certificates found in the system trust store; install ca-certificates")]
    NoSystemRoots,
    /// rustls rejected its default configuration.
    #[error("{0}")]
    Setup(#[from] rustls::Error),
}

/// A TLS connector. Cheap to clone.
#[derive(Clone, derive_more::Debug)]
#[debug("Client")]
pub struct Client(TlsConnector);

impl Client {
    /// Trusts only the CAs or self-signed certificates in a PEM bundle.
    pub fn trusting(pem: &[u8], protocol: Protocol) -> Result<Client, TrustError> {
        Client::from_roots(parse_roots(pem)?, protocol)
    }

    /// Trusts a PEM bundle in addition to the system trust store, if there is one. Blocks.
    pub fn trusting_and_system(pem: &[u8], protocol: Protocol) -> Result<Client, TrustError> {
        let mut roots = parse_roots(pem)?;
        roots.extend(system_roots().roots);
        Client::from_roots(roots, protocol)
    }

    /// Trusts the system's CAs, a stored `ca_pem`, and the CAs that docker and podman trust for `host[:port]`. Blocks.
    pub fn for_registry(host: &str, ca_pem: &str) -> Result<Client, TrustError> {
        let under =
            |variable: &str, path: &str| Some(std::path::absolute(std::env::var_os(variable)?).ok()?.join(path));
        let config = |path: &str| under("XDG_CONFIG_HOME", path).or_else(|| Some(under("HOME", ".config")?.join(path)));
        let system = ["/etc/docker", "/etc/containers"].map(PathBuf::from);
        let user = [under("HOME", ".docker"), config("docker"), config("containers")];
        let directories = system.into_iter().chain(user.into_iter().flatten());
        let entries = directories.filter_map(|directory| directory.join("certs.d").join(host).read_dir().ok());
        let paths = entries.flatten().flatten().map(|entry| entry.path());
        let certificates = paths.filter(|path| path.extension().is_some_and(|extension| extension == "crt"));
        let read = |path: PathBuf| File::open(path).and_then(|file| domain::encoding::read_text(file, 4096)).ok();
        let pem = Vec::from_iter(certificates.filter_map(read).chain([pem::repair_stored_pem(ca_pem)])).join("\n");
        match (pem.trim(), ca_pem.trim()) {
            ("", "") => Client::system(Protocol::Http1),
            _ => Client::trusting_and_system(pem.as_bytes(), Protocol::Http1),
        }
    }

    pub(crate) fn without_roots() -> Result<Client, TrustError> {
        Client::from_roots(RootCertStore::empty(), Protocol::Http1)
    }

    /// Trusts a stored PEM bundle, or the system trust store if `pem` is empty. Blocks.
    pub fn trusting_or_system(pem: &str, protocol: Protocol) -> Result<Client, TrustError> {
        if pem.is_empty() {
            return Client::system(protocol);
        }
        Client::trusting(pem::repair_stored_pem(pem).as_bytes(), protocol)
    }

    /// Trusts the system trust store. Blocks.
    pub fn system(protocol: Protocol) -> Result<Client, TrustError> {
        let roots = system_roots();
        if roots.is_empty() {
            return Err(TrustError::NoSystemRoots);
        }
        Client::from_roots(roots, protocol)
    }

    /// Skips certificate verification. Use it only for reachability checks, and never send secrets.
    pub fn insecure(protocol: Protocol) -> Result<Client, TrustError> {
        let builder = ClientConfig::builder_with_provider(provider()).with_safe_default_protocol_versions()?;
        let verifier = Arc::new(AcceptAnyCertificate(provider().signature_verification_algorithms));
        let config = builder.dangerous().with_custom_certificate_verifier(verifier).with_no_client_auth();
        Ok(Client::from_config(config, protocol))
    }

    fn from_roots(roots: RootCertStore, protocol: Protocol) -> Result<Client, TrustError> {
        let builder = ClientConfig::builder_with_provider(provider()).with_safe_default_protocol_versions()?;
        Ok(Client::from_config(builder.with_root_certificates(roots).with_no_client_auth(), protocol))
    }

    fn from_config(mut config: ClientConfig, protocol: Protocol) -> Client {
        config.alpn_protocols = vec![protocol.alpn_id().to_vec()];
        Client(TlsConnector::from(Arc::new(config)))
    }

    /// Performs the handshake. `host` is a name or an IP address without a port. The caller sets the deadline.
    pub async fn connect<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        host: &str,
        stream: S,
    ) -> io::Result<ClientStream<S>> {
        let bare = host.trim_start_matches('[').trim_end_matches(']');
        let name = ServerName::try_from(bare.to_owned())
            .map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))?;
        self.0.connect(name, stream).await
    }
}

fn parse_roots(text: &[u8]) -> Result<RootCertStore, TrustError> {
    let failed = |detail: String| TrustError::InvalidBundle { reason: detail };
    let (parsed, mut roots) = (pem::certificates(text).map_err(failed)?, RootCertStore::empty());
    for reason in parsed.warnings {
        tracing::warn!(code = "pem_block_unused", file = "CA bundle", reason, "ignoring a PEM block");
    }
    for (number, certificate) in (1..).zip(parsed.value) {
        roots.add(certificate).map_err(|error| failed(format!("certificate {number}: {error}")))?;
    }
    if roots.is_empty() { Err(failed("there is no CERTIFICATE block in PEM form".to_owned())) } else { Ok(roots) }
}

fn system_roots() -> RootCertStore {
    let mut roots = RootCertStore::empty();
    // Some system trust stores contain unparsable certificates. Skip them.
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    // The library reads this file too, but silently skips a block that follows a byte order mark.
    if let Some(text) = std::env::var_os("SSL_CERT_FILE").and_then(|file| std::fs::read(file).ok()) {
        match parse_roots(&text) {
            Ok(mut extra) => {
                extra.roots.retain(|root| !roots.roots.contains(root));
                roots.extend(extra.roots);
            }
            Err(reason) => {
                tracing::warn!(code = "pem_block_unused", file = "SSL_CERT_FILE", %reason, "ignoring a PEM block")
            }
        }
    }
    roots
}

/// Accepts any certificate, but still verifies that the server holds its key.
#[derive(Debug)]
struct AcceptAnyCertificate(WebPkiSupportedAlgorithms);

impl ServerCertVerifier for AcceptAnyCertificate {
    fn verify_server_cert(
        &self,
        _leaf: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, certificate, signed, &self.0)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, certificate, signed, &self.0)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;
    use crate::certificate::tests::write_pair;
    use crate::{CertificatePair, TlsServer};

    /// Connects `client` to `server`, and returns the negotiated protocol.
    async fn handshake(client: &Client, server: &TlsServer, host: &str) -> Result<Protocol, String> {
        let (client_io, server_io) = tokio::io::duplex(16 * 1024);
        let (connected, accepted) = tokio::join!(
            async {
                let mut stream = client.connect(host, client_io).await?;
                stream.write_all(b"ping").await?;
                stream.flush().await?;
                // Keep the stream open until both sides are done.
                Ok::<_, io::Error>(stream)
            },
            async {
                let (mut stream, protocol) = server.accept(server_io).await?;
                let mut read = [0; 4];
                stream.read_exact(&mut read).await?;
                Ok::<_, io::Error>((stream, protocol))
            }
        );
        match (connected, accepted) {
            (Ok(_), Ok((_, protocol))) => Ok(protocol),
            (connected, accepted) => Err(format!("{:?}, {:?}", connected.err(), accepted.err())),
        }
    }

    #[tokio::test]
    async fn client_verifies_issuer_name_and_expiry() {
        let directory = tempfile::tempdir().expect("a directory");
        let (a, a_key) = write_pair(directory.path(), "a.example.com", (2020, 2050));
        let (b, b_key) = write_pair(directory.path(), "b.example.com", (2020, 2050));
        let (old, old_key) = write_pair(directory.path(), "old.example.com", (2000, 2001));
        let [a_pair, b_pair, old_pair] = [(&a, a_key), (&b, b_key), (&old, old_key)]
            .map(|(file, key)| CertificatePair::read(file, &key).expect("a pair"));
        let trusting = |file: &std::path::Path, protocol| {
            Client::trusting(&std::fs::read(file).expect("read"), protocol).expect("a client")
        };
        let server = TlsServer::new(&a_pair, &[Protocol::Http2, Protocol::Http1]).expect("a server");
        let [http1, http2] = [Protocol::Http1, Protocol::Http2].map(|protocol| trusting(&a, protocol));
        assert_eq!(handshake(&http1, &server, "a.example.com").await, Ok(Protocol::Http1));
        assert_eq!(handshake(&http2, &server, "a.example.com").await, Ok(Protocol::Http2));
        assert!(
            handshake(&http1, &server, "b.example.com").await.expect_err("another name").contains("NotValidForName")
        );
        server.set_certificate(&b_pair);
        assert!(handshake(&http1, &server, "b.example.com").await.is_err(), "the certificate is untrusted");
        let client = trusting(&b, Protocol::Http1);
        assert_eq!(handshake(&client, &server, "b.example.com").await, Ok(Protocol::Http1));
        server.set_certificate(&old_pair);
        let client = trusting(&old, Protocol::Http1);
        assert!(
            handshake(&client, &server, "old.example.com")
                .await
                .expect_err("the certificate has expired")
                .contains("Expired")
        );
        let insecure = Client::insecure(Protocol::Http1).expect("a client");
        assert_eq!(handshake(&insecure, &server, "a.example.com").await, Ok(Protocol::Http1));
    }

    #[test]
    fn bundle_without_valid_certificate_is_rejected() {
        for text in ["nothing\n", "-----BEGIN CERTIFICATE-----\nMIIB\n-----END CERTIFICATE-----\n"] {
            assert!(Client::trusting(text.as_bytes(), Protocol::Http1).is_err(), "{text}");
        }
    }
}
