//! Digests as listings shorten them.

use domain::{Digest, ShortDigest};

pub fn check(bytes: &[u8]) {
    let Ok(text) = str::from_utf8(bytes) else { return };
    if let Some((before, short, after)) = ShortDigest::split(text) {
        let middle = &text[before.len()..text.len() - after.len()];
        assert_eq!(middle.trim_end_matches('…'), short.to_string());
    }
    let start = text.strip_suffix('…').unwrap_or(text);
    let (short, missing) = match (ShortDigest::parse(text), missing_digits(start)) {
        (Some(short), Some(missing)) => (short, missing),
        (None, None) => return,
        disagreement => panic!("{text:?}: {disagreement:?}"),
    };
    let complete = |start: &str| Digest::parse(&format!("{start}{}", "f".repeat(missing))).expect("a valid digest");
    assert!(short.is_start_of(&complete(start)));
    assert!(complete(start).to_key().starts_with(&short.key_prefix()));
    let other = format!("{}{}", &start[..start.len() - 1], if start.ends_with('0') { '1' } else { '0' });
    assert!(!short.is_start_of(&complete(&other)), "the last digit is ignored");
}

/// How many digits a valid short digest lacks.
fn missing_digits(text: &str) -> Option<usize> {
    let (hex, digits) = text.strip_prefix("sha256:").zip(Some(64)).or(text.strip_prefix("sha512:").zip(Some(128)))?;
    let is_valid = hex.len() >= 8 && hex.len() < digits && hex.chars().all(|char| "0123456789abcdef".contains(char));
    is_valid.then(|| digits - hex.len())
}
