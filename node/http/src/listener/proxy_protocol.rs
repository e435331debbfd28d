//! Reads the PROXY protocol header (versions 1 and 2), with which a TCP load balancer names its client.
//!
//! The header is optional, because health checks and sibling nodes often share the balancer's network.

use std::io::{self, ErrorKind};
use std::net::IpAddr;
use std::time::Duration;

use proxy_header::{Error, ParseConfig, ProxyHeader};
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpStream;

const HEADER_BYTES_MAX: usize = 4096;
/// A peek cannot wait for further bytes. Balancers send the header in one segment, so this is rarely needed.
const PEEK_INTERVAL: Duration = Duration::from_millis(20);

/// Consumes the header, and returns the client if it names one. Any other bytes are left for TLS or HTTP, which
/// refuse a malformed header. The caller sets the deadline.
pub(super) async fn read_client(stream: &mut TcpStream) -> io::Result<Option<IpAddr>> {
    let mut buffer = vec![0; HEADER_BYTES_MAX];
    loop {
        let received = stream.peek(&mut buffer).await?;
        match parse(&buffer[..received]) {
            Ok((client, length)) => return stream.read_exact(&mut buffer[..length]).await.map(|_| client),
            Err(Error::BufferTooShort) => match received {
                0 => return Err(ErrorKind::UnexpectedEof.into()),
                HEADER_BYTES_MAX => return Err(io::Error::other("the header is too long")),
                _ => tokio::time::sleep(PEEK_INTERVAL).await,
            },
            Err(_) => return Ok(None),
        }
    }
}

/// The client, and the header's length.
fn parse(bytes: &[u8]) -> Result<(Option<IpAddr>, usize), Error> {
    let (header, length) = ProxyHeader::parse(bytes, ParseConfig::default())?;
    Ok((header.proxied_address().map(|addresses| addresses.source.ip()), length))
}

#[cfg(test)]
mod tests {
    use proptest::sample::{Index, select};
    use proptest::{prop_assert, proptest};

    use super::*;

    const HEADERS: &[(&[u8], Option<&str>)] = &[
        (b"PROXY TCP4 192.0.2.9 10.0.0.1 4711 443\r\n", Some("192.0.2.9")),
        (b"PROXY TCP6 2001:db8::9 fd00::1 4711 443\r\n", Some("2001:db8::9")),
        (b"PROXY UNKNOWN\r\n", None),
        // With an extension of a cloud's own type.
        (
            b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x10\xc0\0\x02\x09\x0a\0\0\x01\x12\x67\x01\xbb\xea\0\x01\x01",
            Some("192.0.2.9"),
        ),
        // A health check.
        (b"\r\n\r\n\0\r\nQUIT\n\x20\0\0\0", None),
    ];

    #[test]
    fn header_is_parsed_only_when_complete() {
        for &(header, client) in HEADERS {
            let client = client.map(|text| text.parse::<IpAddr>().expect("valid address"));
            assert_eq!(parse(&[header, b"GET /".as_slice()].concat()), Ok((client, header.len())));
            assert!((0..header.len()).all(|length| parse(&header[..length]) == Err(Error::BufferTooShort)));
        }
    }

    proptest! {
        #[test]
        fn damaged_header_never_reaches_beyond_its_bytes(
            sample in select(HEADERS),
            position in proptest::arbitrary::any::<Index>(),
            byte in 0..=u8::MAX,
        ) {
            let mut bytes = sample.0.to_vec();
            bytes[position.index(sample.0.len())] = byte;
            prop_assert!(!parse(&bytes).is_ok_and(|(_, length)| length > bytes.len()));
        }
    }
}
