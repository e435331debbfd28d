//! Checks the parsers for a `Digest`'s text form and storage key.

use domain::Digest;

use super::assert_short_message;

/// Text prefix, key tag and hash length in bytes of each algorithm.
const ALGORITHMS: &[(&str, u8, usize)] = &[("sha256:", 1, 32), ("sha512:", 2, 64)];

/// Parses the input both as text and as a storage key.
pub fn check(bytes: &[u8]) {
    check_key(bytes);
    let Ok(text) = std::str::from_utf8(bytes) else { return };
    let parsed = Digest::parse(text);
    assert_eq!(parsed, Digest::parse(text), "parsing must be deterministic");
    match (&parsed, oracle(text)) {
        (Ok(digest), Some(raw)) => {
            assert_eq!(digest.raw(), raw, "{text}");
            assert_eq!(digest.to_string(), text, "the text form must be canonical");
            assert_eq!(format!("{}:{}", digest.algorithm().name(), digest.hex()), text);
            assert_eq!(Digest::from_raw(digest.algorithm(), &raw).as_ref(), Ok(digest));
            assert_eq!(Digest::from_key(&digest.to_key()).as_ref(), Ok(digest));
        }
        (Err(error), None) => assert_short_message(error),
        (parsed, expected) => panic!("{text:?} was read as {parsed:?}, expected {expected:?}"),
    }
}

fn check_key(bytes: &[u8]) {
    let algorithm = ALGORITHMS.iter().find(|(_, byte, length)| bytes.first() == Some(byte) && bytes.len() > *length);
    match (Digest::split_key(bytes), algorithm) {
        (Ok((digest, rest)), Some((_, _, length))) => {
            assert_eq!((digest.raw(), rest), (&bytes[1..=*length], &bytes[1 + length..]));
            assert_eq!(digest.to_key(), bytes[..=*length]);
            assert_eq!(Digest::from_key(bytes).is_ok(), rest.is_empty(), "trailing bytes must be rejected");
            assert_eq!(Digest::parse(&digest.to_string()), Ok(digest));
        }
        (Err(error), None) => {
            assert_short_message(&error);
            assert!(Digest::from_key(bytes).is_err());
        }
        (parsed, expected) => panic!("the key was read as {parsed:?}, expected {expected:?}"),
    }
}

/// Decodes a digest to its raw hash. Source: OCI image-spec, descriptor, "Digests" and "Registered Algorithms".
pub fn oracle(text: &str) -> Option<Vec<u8>> {
    let (hex, length) =
        ALGORITHMS.iter().find_map(|(prefix, _, length)| text.strip_prefix(prefix).map(|hex| (hex, *length)))?;
    let digits: Vec<u32> =
        hex.chars().map(|char| "0123456789abcdef".find(char)).map(position).collect::<Option<_>>()?;
    let raw: Vec<u8> =
        digits.chunks(2).map(|pair| u8::try_from(pair[0] * 16 + pair.get(1)?).ok()).collect::<Option<_>>()?;
    (raw.len() == length).then_some(raw)
}

fn position(at: Option<usize>) -> Option<u32> {
    at.and_then(|at| u32::try_from(at).ok())
}
