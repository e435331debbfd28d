//! The time to which a restore returns.

use domain::calendar::{format_rfc3339, format_utc, parse_past_time};

const NOW_MS: u64 = 1_800_000_000_000;
/// The start of the year 10000, which RFC 3339 cannot express.
const END_MS: u64 = 253_402_300_800_000;

pub fn check(bytes: &[u8]) {
    let Ok(text) = str::from_utf8(bytes) else { return };
    let Ok(at_ms) = parse_past_time(text, NOW_MS) else { return };
    if text.contains(':') {
        assert_eq!(parse_past_time(text, 0), Ok(at_ms), "a time of day does not depend on the clock");
    } else {
        assert!(at_ms <= NOW_MS, "an age leads to the past");
        assert_eq!(parse_past_time(text, NOW_MS + 1), Ok(at_ms + 1), "a date alone is ambiguous");
    }
    if at_ms < END_MS {
        assert_eq!(parse_past_time(&format_rfc3339(at_ms), NOW_MS), Ok(at_ms));
        assert_eq!(parse_past_time(&format_utc(at_ms), NOW_MS), Ok(at_ms / 1000 * 1000));
    }
}
