//! Classifies TLS handshake errors.

use std::io;

use rustls::Error;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HandshakeFailure {
    /// The server's certificate failed verification.
    UntrustedCertificate,
    /// The server does not speak TLS, or closed the connection during the handshake.
    NotTls,
}

/// Returns None for other errors, such as a refused connection.
pub fn classify_handshake_error(error: &io::Error) -> Option<HandshakeFailure> {
    match error.get_ref().and_then(|inner| inner.downcast_ref::<Error>()) {
        Some(Error::InvalidCertificate(_)) => Some(HandshakeFailure::UntrustedCertificate),
        Some(Error::InvalidMessage(_)) => Some(HandshakeFailure::NotTls),
        Some(_) => None,
        None => match error.kind() {
            io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe => {
                Some(HandshakeFailure::NotTls)
            }
            _ => None,
        },
    }
}
