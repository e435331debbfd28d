//! The application protocols that are negotiated with ALPN.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    /// HTTP/1.1, also the default for a client without ALPN.
    Http1,
    Http2,
}

impl Protocol {
    /// The ALPN protocol id, from the registry of RFC 7301.
    pub(crate) fn alpn_id(self) -> &'static [u8] {
        match self {
            Protocol::Http1 => b"http/1.1",
            Protocol::Http2 => b"h2",
        }
    }

    pub(crate) fn from_alpn(name: Option<&[u8]>) -> Protocol {
        if name == Some(Protocol::Http2.alpn_id()) { Protocol::Http2 } else { Protocol::Http1 }
    }
}
