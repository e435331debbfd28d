//! Parses the timestamps in other programs' documents.

use std::time::UNIX_EPOCH;

/// Converts an RFC 3339 time with any UTC offset to milliseconds since the Unix epoch.
pub fn parse_ms(text: &str) -> Option<u64> {
    let (local, offset) = text.split_at(text.rfind(['Z', '+', '-'])?);
    let local = humantime::parse_rfc3339_weak(local).ok()?.duration_since(UNIX_EPOCH).ok()?;
    let local_ms = u64::try_from(local.as_millis()).ok()?;
    if offset == "Z" {
        return Some(local_ms);
    }
    let (hours, minutes) = offset[1..].split_once(':')?;
    let offset_ms = (u64::from(hours.parse::<u8>().ok()?) * 60 + u64::from(minutes.parse::<u8>().ok()?)) * 60_000;
    if offset.starts_with('+') { local_ms.checked_sub(offset_ms) } else { local_ms.checked_add(offset_ms) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offsets_and_fractions_are_honoured() {
        assert_eq!(parse_ms("1970-01-02T00:00:00.123456789Z"), Some(86_400_123));
        assert_eq!(parse_ms("1970-01-02T05:30:00+05:30"), Some(86_400_000));
        assert_eq!(parse_ms("1970-01-01T16:00:00-08:00"), Some(86_400_000));
        for invalid in ["", "yesterday", "1970-01-02", "0001-01-01T00:00:00Z"] {
            assert_eq!(parse_ms(invalid), None, "{invalid}");
        }
    }
}
