//! Formats wall-clock timestamps.

use std::time::{Duration, UNIX_EPOCH};

/// The last millisecond of the year 9999. RFC 3339 cannot express later times, so they are shown as this one.
const TIME_MS_MAX: u64 = 253_402_300_799_999;

/// Formats milliseconds since the Unix epoch as UTC: `2025-11-21 20:34:56`.
pub fn format_utc(at_ms: u64) -> String {
    format_rfc3339(at_ms)[.."YYYY-MM-DDThh:mm:ss".len()].replace('T', " ")
}

/// Formats milliseconds since the Unix epoch as in RFC 3339 §5.6: `2025-11-21T20:34:56.789Z`.
pub fn format_rfc3339(at_ms: u64) -> String {
    humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(at_ms.min(TIME_MS_MAX))).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_any_time() {
        assert_eq!(format_rfc3339(0), "1970-01-01T00:00:00.000Z");
        assert_eq!(format_utc(951_782_400_999), "2000-02-29 00:00:00");
        assert_eq!(format_rfc3339(u64::MAX), "9999-12-31T23:59:59.999Z");
    }
}
