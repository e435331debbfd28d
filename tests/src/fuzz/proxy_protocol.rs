//! The first bytes from a load balancer. The listener passes them to this library, with the same settings.

use std::net::IpAddr;

use proxy_header::{Error, ParseConfig, ProxyHeader};

/// The longest header of version 1. The library may refuse the beginning of a longer one.
const TEXT_BYTES_MAX: usize = 107;

pub fn check(bytes: &[u8]) {
    let Ok((client, length)) = parse(bytes) else { return };
    assert_eq!(oracle(bytes), Some((client, length)));
    assert_eq!(parse(&bytes[..length]), Ok((client, length)), "the client's own bytes have no effect");
    for end in 0..length.min(TEXT_BYTES_MAX) {
        assert_eq!(parse(&bytes[..end]), Err(Error::BufferTooShort), "a header may arrive in pieces");
    }
}

fn parse(bytes: &[u8]) -> Result<(Option<IpAddr>, usize), Error> {
    let (header, length) = ProxyHeader::parse(bytes, ParseConfig::default())?;
    Ok((header.proxied_address().map(|addresses| addresses.source.ip()), length))
}

/// The client and the length of a valid header.
fn oracle(bytes: &[u8]) -> Option<(Option<IpAddr>, usize)> {
    if let Some(rest) = bytes.strip_prefix(b"\r\n\r\n\0\r\nQUIT\n") {
        let (&[command, family, high, low], rest) = rest.split_first_chunk::<4>()?;
        let body = rest.get(..usize::from(u16::from_be_bytes([high, low])))?;
        let client = match (command, family >> 4) {
            (0x21, 1) => Some(IpAddr::from(*body.first_chunk::<4>()?)),
            (0x21, 2) => Some(IpAddr::from(*body.first_chunk::<16>()?)),
            _ => None,
        };
        return Some((client, 16 + body.len()));
    }
    let end = bytes.windows(2).position(|pair| pair == b"\r\n")?;
    // The library accepts any byte in place of the first space.
    let line = String::from_utf8_lossy(bytes[..end].strip_prefix(b"PROXY")?.get(1..)?);
    let client = if line.starts_with("UNKNOWN") { None } else { Some(line.split(' ').nth(1)?.parse().ok()?) };
    Some((client, end + 2))
}
