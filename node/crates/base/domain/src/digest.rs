//! Content digests: `sha256:<64 hex>` and `sha512:<128 hex>`.

use std::fmt;
use std::str::FromStr;

use data_encoding::HEXLOWER;
use ring::digest::{Context, SHA256, SHA512};

/// The supported digest algorithms (OCI image-spec, descriptor, "Registered Algorithms").
///
/// The discriminant is stored in database keys and must never change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum Algorithm {
    Sha256 = 1,
    Sha512 = 2,
}

impl Algorithm {
    /// The prefix before the colon.
    pub fn name(self) -> &'static str {
        match self {
            Algorithm::Sha256 => "sha256",
            Algorithm::Sha512 => "sha512",
        }
    }

    /// Length of a raw digest in bytes.
    pub fn raw_bytes(self) -> usize {
        match self {
            Algorithm::Sha256 => 32,
            Algorithm::Sha512 => 64,
        }
    }

    /// Starts an incremental hash, for [`Algorithm::finish`].
    pub fn hasher(self) -> Context {
        Context::new(match self {
            Algorithm::Sha256 => &SHA256,
            Algorithm::Sha512 => &SHA512,
        })
    }

    /// The digest of what a [`Algorithm::hasher`] of the same algorithm has read.
    pub fn finish(self, hasher: Context) -> Digest {
        Digest::from_raw(self, hasher.finish().as_ref()).expect("the hash has its algorithm's length")
    }

    pub fn digest(self, bytes: &[u8]) -> Digest {
        let mut hasher = self.hasher();
        hasher.update(bytes);
        self.finish(hasher)
    }

    /// Parses a name such as `sha256`.
    pub fn parse(name: &str) -> Result<Self, Error> {
        match name {
            "sha256" => Ok(Algorithm::Sha256),
            "sha512" => Ok(Algorithm::Sha512),
            _ => Err(Error::Algorithm { name: truncate_input(name) }),
        }
    }
}

/// A content digest. The same bytes hashed with different algorithms count as different blobs.
///
/// Digests sort like their database keys: by algorithm byte, then by raw bytes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, derive_more::Debug)]
pub enum Digest {
    #[debug("{self}")]
    Sha256([u8; 32]),
    #[debug("{self}")]
    Sha512([u8; 64]),
}

/// An invalid digest. Quoted input is truncated.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("digest `{text}` is not of the form algorithm:hex")]
    Malformed { text: String },
    #[error("digest algorithm `{name}` is not supported, use sha256 or sha512")]
    Algorithm { name: String },
    #[error("digest `{text}` must have {digits} lower-case hex digits after the colon")]
    Hex { text: String, digits: usize },
    /// An unknown algorithm byte, or a length that does not match the algorithm.
    #[error("invalid raw digest: {given} bytes with algorithm byte {algorithm}")]
    Raw { algorithm: u8, given: usize },
}

impl Digest {
    /// Parses `sha256:…` or `sha512:…` strictly: lower-case hex of the exact length.
    pub fn parse(text: &str) -> Result<Self, Error> {
        let (name, hex) = text.split_once(':').ok_or_else(|| Error::Malformed { text: truncate_input(text) })?;
        let algorithm = Algorithm::parse(name)?;
        let digits = algorithm.raw_bytes() * 2;
        let bad = || Error::Hex { text: truncate_input(text), digits };
        match algorithm {
            Algorithm::Sha256 => decode_hex::<32>(hex).map(Digest::Sha256).ok_or_else(bad),
            Algorithm::Sha512 => decode_hex::<64>(hex).map(Digest::Sha512).ok_or_else(bad),
        }
    }

    pub fn from_raw(algorithm: Algorithm, raw: &[u8]) -> Result<Self, Error> {
        let bad = || Error::Raw { algorithm: algorithm as u8, given: raw.len() };
        match algorithm {
            Algorithm::Sha256 => raw.try_into().map(Digest::Sha256).map_err(|_| bad()),
            Algorithm::Sha512 => raw.try_into().map(Digest::Sha512).map_err(|_| bad()),
        }
    }

    pub fn algorithm(&self) -> Algorithm {
        match self {
            Digest::Sha256(_) => Algorithm::Sha256,
            Digest::Sha512(_) => Algorithm::Sha512,
        }
    }

    /// The raw digest, 32 or 64 bytes.
    pub fn raw(&self) -> &[u8] {
        match self {
            Digest::Sha256(raw) => raw,
            Digest::Sha512(raw) => raw,
        }
    }

    /// The lower-case hex digits.
    pub fn hex(&self) -> String {
        encode_hex(self.raw())
    }

    /// Encodes the digest as a database key: the algorithm byte, then the raw bytes.
    pub fn to_key(&self) -> Vec<u8> {
        [&[self.algorithm() as u8], self.raw()].concat()
    }

    /// Decodes a key from the start of `bytes`. Returns the digest and the remaining bytes.
    pub fn split_key(bytes: &[u8]) -> Result<(Self, &[u8]), Error> {
        let (&byte, rest) = bytes.split_first().ok_or(Error::Raw { algorithm: 0, given: 0 })?;
        let algorithm = match byte {
            1 => Algorithm::Sha256,
            2 => Algorithm::Sha512,
            other => return Err(Error::Raw { algorithm: other, given: rest.len() }),
        };
        let (raw, rest) =
            rest.split_at_checked(algorithm.raw_bytes()).ok_or(Error::Raw { algorithm: byte, given: rest.len() })?;
        Ok((Digest::from_raw(algorithm, raw)?, rest))
    }

    /// Decodes a key and rejects trailing bytes.
    pub fn from_key(bytes: &[u8]) -> Result<Self, Error> {
        let (digest, rest) = Digest::split_key(bytes)?;
        if rest.is_empty() { Ok(digest) } else { Err(Error::Raw { algorithm: bytes[0], given: bytes.len() - 1 }) }
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Format on the stack and write once, because most responses contain one or two digests.
        let mut text = [0; TEXT_BYTES_MAX];
        let name = self.algorithm().name().as_bytes();
        text[..name.len()].copy_from_slice(name);
        text[name.len()] = b':';
        let len = name.len() + 1 + 2 * self.raw().len();
        HEXLOWER.encode_mut(self.raw(), &mut text[name.len() + 1..len]);
        f.write_str(std::str::from_utf8(&text[..len]).map_err(|_| fmt::Error)?)
    }
}

impl FromStr for Digest {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        Digest::parse(text)
    }
}

/// Length of the longest digest: the algorithm name, a colon and 64 bytes in hex.
const TEXT_BYTES_MAX: usize = 6 + 1 + 128;

/// Encodes `bytes` as lower-case hex.
pub fn encode_hex(bytes: &[u8]) -> String {
    HEXLOWER.encode(bytes)
}

/// Decodes exactly `2 * N` lower-case hex digits.
pub fn decode_hex<const N: usize>(hex: &str) -> Option<[u8; N]> {
    let mut raw = [0; N];
    (hex.len() == N * 2 && HEXLOWER.decode_mut(hex.as_bytes(), &mut raw).is_ok()).then_some(raw)
}

/// Decodes any even number of lower-case hex digits.
pub fn decode_hex_bytes(hex: &str) -> Option<Vec<u8>> {
    HEXLOWER.decode(hex.as_bytes()).ok()
}

/// Truncates untrusted input to 80 characters for an error message.
pub(crate) fn truncate_input(text: &str) -> String {
    text.chars().take(80).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn text_and_key_round_trip(raw in proptest::collection::vec(any::<u8>(), 64), long in any::<bool>()) {
            let digest = if long {
                Digest::from_raw(Algorithm::Sha512, &raw)
            } else {
                Digest::from_raw(Algorithm::Sha256, &raw[..32])
            }
            .unwrap_or_else(|e| panic!("{e}"));
            prop_assert_eq!(Digest::parse(&digest.to_string()), Ok(digest));
            prop_assert_eq!(Digest::from_key(&digest.to_key()), Ok(digest));
        }
    }

    #[test]
    fn malformed_digests_are_refused() {
        let hex = "a".repeat(64);
        for text in [
            "".to_owned(),
            "sha256".to_owned(),
            "sha256:".to_owned(),
            format!("sha256:{}", &hex[1..]),
            format!("sha256:{hex}a"),
            format!("sha256:{}", hex.to_uppercase()),
            format!("SHA256:{hex}"),
            format!("md5:{hex}"),
            format!("sha512:{hex}"),
            format!("sha256:{}g", &hex[1..]),
            "sha256:baddigeststring".to_owned(),
        ] {
            assert!(Digest::parse(&text).is_err(), "{text}");
        }
    }
}
