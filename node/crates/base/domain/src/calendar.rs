//! Formats and parses wall-clock timestamps.

use std::time::Duration;

use jiff::civil::{DateTime, datetime};
use jiff::fmt::temporal::Pieces;

/// This module uses civil times, because `jiff::Timestamp` ends before 9999-12-31, which often stands for "never".
const EPOCH: DateTime = datetime(1970, 1, 1, 0, 0, 0, 0);
/// The last millisecond of the year 9999. RFC 3339 cannot express later times, so they are shown as this one.
const TIME_MS_MAX: u64 = 253_402_300_799_999;

/// Formats milliseconds since the Unix epoch as UTC: `2025-11-21 20:34:56`.
pub fn format_utc(at_ms: u64) -> String {
    format_rfc3339(at_ms)[.."YYYY-MM-DDThh:mm:ss".len()].replace('T', " ")
}

/// Formats milliseconds since the Unix epoch as in RFC 3339 §5.6: `2025-11-21T20:34:56.789Z`.
pub fn format_rfc3339(at_ms: u64) -> String {
    format!("{:.3}Z", EPOCH.saturating_add(Duration::from_millis(at_ms.min(TIME_MS_MAX))))
}

/// Converts an RFC 3339 time with any UTC offset to milliseconds since the Unix epoch. `None` for an earlier time.
pub fn parse_rfc3339(text: &str) -> Option<u64> {
    let pieces = Pieces::parse(text).ok()?;
    let local = pieces.date().to_datetime(pieces.time()?).duration_since(EPOCH);
    u64::try_from(local.as_millis() - i128::from(pieces.to_numeric_offset()?.seconds()) * 1000).ok()
}

/// Parses a time that a user has typed: RFC 3339, a UTC time as [`format_utc`] writes it, or an age such as `3h`.
/// A date alone is refused, because it could mean the start or the end of that day.
pub fn parse_past_time(text: &str, now_ms: u64) -> Result<u64, &'static str> {
    let utc = || parse_rfc3339(&format!("{}Z", text.strip_suffix(" UTC").unwrap_or(text)));
    let age = || now_ms.checked_sub(crate::units::parse_duration_ms(text).ok()?);
    let has_time_of_day = text.contains(':');
    let parsed = if has_time_of_day { parse_rfc3339(text).or_else(utc) } else { age() };
    parsed.ok_or("expected a UTC time such as '2027-01-15 08:00', 2027-01-15T09:00:00+01:00, or an age such as 3h")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn typed_time_is_utc_unless_it_has_an_offset() {
        let day_ms = 86_400_000;
        for text in ["1970-01-02 00:00", "1970-01-02 00:00:00 UTC", "1970-01-02T00:00Z", "1970-01-02T01:00+01:00", "2d"]
        {
            assert_eq!(parse_past_time(text, 3 * day_ms), Ok(day_ms), "{text}");
        }
        for text in ["", "1970-01-02", "08:00", "3", "4d", "yesterday"] {
            assert!(parse_past_time(text, 3 * day_ms).is_err(), "{text}");
        }
    }

    #[test]
    fn formats_any_time() {
        assert_eq!(format_rfc3339(0), "1970-01-01T00:00:00.000Z");
        assert_eq!(format_utc(951_782_400_999), "2000-02-29 00:00:00");
        assert_eq!(format_rfc3339(u64::MAX), "9999-12-31T23:59:59.999Z");
    }

    #[test]
    fn offsets_and_fractions_are_honoured() {
        assert_eq!(parse_rfc3339("1970-01-02T00:00:00.123456789Z"), Some(86_400_123));
        assert_eq!(parse_rfc3339("1970-01-02T05:30:00+05:30"), Some(86_400_000));
        assert_eq!(parse_rfc3339("1970-01-01T16:00:00-08:00"), Some(86_400_000));
        assert_eq!(parse_rfc3339("9999-12-31T23:59:59.999Z"), Some(TIME_MS_MAX));
        for invalid in ["", "yesterday", "1970-01-02", "1970-01-02T00:00:00", "0001-01-01T00:00:00Z"] {
            assert_eq!(parse_rfc3339(invalid), None, "{invalid}");
        }
    }
}
