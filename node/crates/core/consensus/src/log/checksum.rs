//! Checksums for the values in the log file, so that reads detect corruption.
//!
//! A stored value is `version byte ‖ checksum ‖ payload`. The checksum is the first 16 bytes of BLAKE3 over `key length
//! (u32) ‖ key ‖ payload`, so a value under the wrong key is detected too.

use bytes::Bytes;

pub(super) const VERSION: u8 = 1;
const CHECKSUM_BYTES: usize = 16;
/// Length of the version byte plus the checksum.
pub(crate) const HEADER_BYTES: usize = 1 + CHECKSUM_BYTES;

fn compute(key: &[u8], value: &[u8]) -> [u8; CHECKSUM_BYTES] {
    let length = u32::try_from(key.len()).expect("log keys are short");
    let mut hasher = blake3::Hasher::new();
    hasher.update(&length.to_be_bytes()).update(key).update(value);
    let mut checksum = [0; CHECKSUM_BYTES];
    checksum.copy_from_slice(&hasher.finalize().as_bytes()[..CHECKSUM_BYTES]);
    checksum
}

/// Prefixes `value` with the version and checksum.
pub(crate) fn encode(key: &[u8], value: &[u8]) -> Vec<u8> {
    [&[VERSION][..], &compute(key, value), value].concat()
}

/// Verifies a stored value and returns its payload, or `None` if it is corrupt.
pub(crate) fn decode(key: &[u8], encoded: &Bytes) -> Option<Bytes> {
    (encoded.len() >= HEADER_BYTES && encoded[0] == VERSION)
        .then(|| encoded.slice(HEADER_BYTES..))
        .filter(|value| encoded[1..HEADER_BYTES] == compute(key, value))
}

/// True if `value` is the original of a corrupt stored value: either the checksum or the payload still matches.
pub(crate) fn is_original(key: &[u8], corrupt: &[u8], value: &[u8]) -> bool {
    let Some((head, stored)) = corrupt.split_at_checked(HEADER_BYTES) else { return false };
    head[1..] == compute(key, value) || stored == value
}

#[cfg(test)]
mod tests {
    use domain::digest::encode_hex;

    use super::*;

    /// This encoding is stored on disk and must never change.
    #[test]
    fn encoding_matches_golden_bytes() {
        let encoded = encode(&7_u64.to_be_bytes(), b"wish");
        assert_eq!(encode_hex(&encoded), "0123f7921034a2a4a8515580944951498777697368");
        assert_eq!(decode(&7_u64.to_be_bytes(), &encoded.into()), Some(Bytes::from_static(b"wish")));
    }

    #[test]
    fn detects_every_bit_flip_and_truncation() {
        let encoded = encode(b"key", b"value");
        for offset in 0..encoded.len() {
            for bit in 0..8 {
                let mut corrupt = encoded.clone();
                corrupt[offset] ^= 1 << bit;
                assert_eq!(decode(b"key", &corrupt.clone().into()), None, "byte {offset}, bit {bit}");
                assert!(is_original(b"key", &corrupt, b"value"), "byte {offset}");
                corrupt[HEADER_BYTES - 1] ^= 0xff;
                corrupt[HEADER_BYTES] ^= 0xff;
                assert!(!is_original(b"key", &corrupt, b"value"), "both checksum and payload are corrupt");
            }
            assert_eq!(
                decode(b"key", &Bytes::copy_from_slice(&encoded[..offset])),
                None,
                "truncated to {offset} bytes"
            );
        }
        assert_eq!(decode(b"other", &encoded.into()), None, "under another key");
    }
}
