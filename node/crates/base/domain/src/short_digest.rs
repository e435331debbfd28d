//! The start of a digest, as listings and messages print it: `sha256:5d41402abc4b` or `sha256:5d41402a…`.

use crate::digest::decode_hex_bytes;
use crate::{Algorithm, Digest};

/// With fewer digits, a typing error could select another image in a large registry.
pub const DIGITS_MIN: usize = 8;

#[derive(Clone, Debug, PartialEq, Eq, derive_more::Display)]
#[display("{}:{hex}", algorithm.name())]
pub struct ShortDigest {
    algorithm: Algorithm,
    hex: String,
}

impl ShortDigest {
    /// `None` for any other text, including a complete digest.
    pub fn parse(text: &str) -> Option<ShortDigest> {
        let (name, hex) = text.strip_suffix('…').unwrap_or(text).split_once(':')?;
        let algorithm = Algorithm::parse(name).ok()?;
        let is_short = (DIGITS_MIN..2 * algorithm.raw_bytes()).contains(&hex.len());
        let is_hex = hex.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
        (is_short && is_hex).then(|| ShortDigest { algorithm, hex: hex.to_owned() })
    }

    /// Splits `[NAME@]SHORT_DIGEST[@REST]` into the digest, and the text before and after it.
    pub fn split(text: &str) -> Option<(&str, ShortDigest, &str)> {
        let (before, rest) = text.split_at(text.find('@').map_or(0, |at| at + 1));
        let (digest, after) = rest.split_at(rest.find('@').unwrap_or(rest.len()));
        Some((before, ShortDigest::parse(digest)?, after))
    }

    pub fn is_start_of(&self, digest: &Digest) -> bool {
        digest.algorithm() == self.algorithm && digest.hex().starts_with(&self.hex)
    }

    /// The start of [`Digest::to_key`] for every match. It lacks the last of an odd number of digits.
    pub fn key_prefix(&self) -> Vec<u8> {
        let bytes = decode_hex_bytes(&self.hex[..self.hex.len() / 2 * 2]).unwrap_or_default();
        [vec![self.algorithm as u8], bytes].concat()
    }
}

impl From<Digest> for ShortDigest {
    /// Matches only that digest.
    fn from(digest: Digest) -> ShortDigest {
        ShortDigest { algorithm: digest.algorithm(), hex: digest.hex() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_incomplete_digest_with_enough_digits_is_short() {
        let complete = Digest::Sha256([0xab; 32]).to_string();
        for text in [complete.as_str(), "sha256:abababa", "abababababab", "app:abababab", "sha256:ABABABAB", "sha256:"]
        {
            assert_eq!(ShortDigest::parse(text), None, "{text}");
        }
        for text in [&complete[..70], "sha256:abababab", "sha256:ababababa…"] {
            let short = ShortDigest::parse(text).unwrap();
            let matches = [Digest::Sha256([0xab; 32]), Digest::Sha256([0xac; 32]), Digest::Sha512([0xab; 64])];
            assert_eq!(matches.map(|digest| short.is_start_of(&digest)), [true, false, false], "{text}");
            assert!(matches[0].to_key().starts_with(&short.key_prefix()), "{text}");
        }
    }

    #[test]
    fn name_is_split_around_its_digest() {
        let short = ShortDigest::parse("sha256:01234567").unwrap();
        assert_eq!(ShortDigest::split("sha256:01234567"), Some(("", short.clone(), "")));
        assert_eq!(ShortDigest::split("app:v1@sha256:01234567…@tokyo"), Some(("app:v1@", short, "@tokyo")));
        assert_eq!(ShortDigest::split("app:01234567@tokyo"), None);
    }
}
