//! One pull, and its encoding: the time, the number, the revision and the flags, then five fields that each start with
//! their length. Numbers are little-endian.

use std::net::IpAddr;

use domain::{Algorithm, Digest, Revision};

const IS_DOWNLOAD: u8 = 1;
const IS_PROXY: u8 = 2;

/// Orders the pulls of one node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    /// Unix time.
    pub at_ms: u64,
    /// Counts the pulls within that millisecond.
    pub number: u16,
}

/// A manifest request that was served. `T` is borrowed or owned text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pull<T> {
    pub repository: T,
    /// Empty for a request by digest.
    pub tag: T,
    pub digest: Digest,
    /// Empty for an anonymous client.
    pub account: T,
    pub address: Option<IpAddr>,
    /// The address belongs to a proxy, behind which the client could be anywhere.
    pub is_proxy: bool,
    /// False if the client only learned the digest, with HEAD or `If-None-Match`.
    pub is_download: bool,
    /// The state from which it was served. It decides which team the repository belonged to.
    pub revision: Revision,
}

impl<'a> Pull<&'a str> {
    pub(crate) fn into_owned(self) -> Pull<String> {
        let Pull { repository, tag, digest, account, address, is_proxy, is_download, revision } = self;
        let [repository, tag, account] = [repository, tag, account].map(str::to_owned);
        Pull { repository, tag, digest, account, address, is_proxy, is_download, revision }
    }

    pub fn encode(&self, position: Position, output: &mut Vec<u8>) {
        output.extend_from_slice(&position.at_ms.to_le_bytes());
        output.extend_from_slice(&position.number.to_le_bytes());
        output.extend_from_slice(&self.revision.0.to_le_bytes());
        output.push((u8::from(self.is_download) * IS_DOWNLOAD) | (u8::from(self.is_proxy) * IS_PROXY));
        put_field(self.repository.as_bytes(), output);
        put_field(self.tag.as_bytes(), output);
        put_field(self.digest.raw(), output);
        put_field(self.account.as_bytes(), output);
        match self.address {
            Some(IpAddr::V4(address)) => put_field(&address.octets(), output),
            Some(IpAddr::V6(address)) => put_field(&address.octets(), output),
            None => put_field(&[], output),
        }
    }

    /// Reads the first pull of `input`, and advances it.
    pub fn decode(input: &mut &'a [u8]) -> Option<(Position, Self)> {
        let position = Position { at_ms: u64::from_le_bytes(take(input)?), number: u16::from_le_bytes(take(input)?) };
        let revision = Revision(u64::from_le_bytes(take(input)?));
        let [flags] = take(input)?;
        let pull = Pull {
            repository: str::from_utf8(take_field(input)?).ok()?,
            tag: str::from_utf8(take_field(input)?).ok()?,
            digest: parse_digest(take_field(input)?)?,
            account: str::from_utf8(take_field(input)?).ok()?,
            address: parse_address(take_field(input)?),
            is_proxy: flags & IS_PROXY != 0,
            is_download: flags & IS_DOWNLOAD != 0,
            revision,
        };
        Some((position, pull))
    }
}

fn put_field(field: &[u8], output: &mut Vec<u8>) {
    // No valid name comes near this limit.
    let length = u16::try_from(field.len()).unwrap_or(u16::MAX);
    output.extend_from_slice(&length.to_le_bytes());
    output.extend_from_slice(&field[..length.into()]);
}

pub(crate) fn take<const N: usize>(input: &mut &[u8]) -> Option<[u8; N]> {
    input.split_off(..N)?.try_into().ok()
}

fn take_field<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = usize::from(u16::from_le_bytes(take(input)?));
    input.split_off(..length)
}

fn parse_digest(raw: &[u8]) -> Option<Digest> {
    let algorithm = if raw.len() == Algorithm::Sha256.raw_bytes() { Algorithm::Sha256 } else { Algorithm::Sha512 };
    Digest::from_raw(algorithm, raw).ok()
}

fn parse_address(octets: &[u8]) -> Option<IpAddr> {
    <[u8; 4]>::try_from(octets).map(IpAddr::from).or_else(|_| <[u8; 16]>::try_from(octets).map(IpAddr::from)).ok()
}
