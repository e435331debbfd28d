//! Checks the parser for the `Content-Range` header of upload chunks.

use domain::content_range::{Chunk, parse};

use super::{assert_short_message, parse_decimal};

/// Parses the input as the header value.
pub fn check(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else { return };
    let parsed = parse(text);
    assert_eq!(parsed, parse(text), "parsing must be deterministic");
    match (&parsed, oracle(text)) {
        (Ok(Chunk { offset, length }), Some((first, last))) => {
            assert_eq!((u128::from(*offset), u128::from(*offset) + u128::from(*length)), (first, last + 1), "{text}");
            assert!(*length > 0, "a chunk must not be empty");
            assert_eq!(parse(&format!("{first}-{last}")), parsed, "round trip");
        }
        (Err(error), None) => assert_short_message(error),
        (parsed, expected) => panic!("{text:?} was read as {parsed:?}, expected {expected:?}"),
    }
}

/// Returns the first and last byte offset. Rejects offsets and lengths that overflow 64 bits.
///
/// Source: OCI distribution-spec, "Pushing a blob in chunks", `^[0-9]+-[0-9]+$`.
fn oracle(text: &str) -> Option<(u128, u128)> {
    let [first, last] = text.split('-').map(parse_decimal).collect::<Option<Vec<_>>>()?.try_into().ok()?;
    let max = u128::from(u64::MAX);
    (first <= last && last <= max && last - first < max).then_some((first, last))
}
