//! Human-readable formatting of counts, sizes, rates and times.

use std::fmt::Display;

pub use domain::calendar::format_utc as timestamp;
pub use domain::units::format_size as bytes;
use itertools::Itertools as _;

/// Formats `128417` as `128,417`.
pub fn thousands(number: u64) -> String {
    let digits = number.to_string();
    let mut text = String::new();
    for (position, digit) in digits.chars().enumerate() {
        if position > 0 && (digits.len() - position).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// Formats a transfer rate: `84.0 MB/s`. Returns a dash below 1 B/s.
pub fn rate(bytes_per_second: f64) -> String {
    if bytes_per_second >= 1.0 { format!("{}/s", bytes(bytes_per_second as u64)) } else { DASH.to_owned() }
}

/// Formats a duration with at most two units: `0.8 s`, `45 s`, `2 h 2 min`, `41 d`.
pub fn duration_ms(ms: u64) -> String {
    let seconds = ms / 1000;
    match seconds {
        0..=9 => format!("{:.1} s", ms as f64 / 1000.0),
        10..=119 => format!("{seconds} s"),
        120..=7199 => format!("{} min", seconds / 60),
        7200..=172_799 => match (seconds / 3600, seconds % 3600 / 60) {
            (hours, 0) => format!("{hours} h"),
            (hours, minutes) => format!("{hours} h {minutes} min"),
        },
        _ => format!("{} d", seconds / 86_400),
    }
}

/// Formats a timeout exactly: `1,200 ms`.
pub fn milliseconds(ms: u64) -> String {
    format!("{} ms", thousands(ms))
}

/// Formats microseconds as `80.4 ms`.
pub fn round_trip(us: u64) -> String {
    format!("{:.1} ms", us as f64 / 1000.0)
}

/// Formats a percentage: `61 %`. Returns a dash if `total` is zero.
pub fn percent(part: u64, total: u64) -> String {
    if total == 0 { DASH.to_owned() } else { format!("{:.0} %", part as f64 * 100.0 / total as f64) }
}

/// Formats a count with its noun: `1 blob`, `3,000 blobs`, `2 repositories`.
pub fn count(number: u64, noun: &str) -> String {
    match (number, noun) {
        (1, _) => format!("1 {noun}"),
        (_, "repository") => format!("{} repositories", thousands(number)),
        _ => format!("{} {noun}s", thousands(number)),
    }
}

/// Formats `a, b and c`, or the same with another conjunction.
pub(crate) fn series(items: &[impl Display], conjunction: &str) -> String {
    match items {
        [others @ .., last] if !others.is_empty() => format!("{} {conjunction} {last}", others.iter().join(", ")),
        _ => items.iter().join(""),
    }
}

/// Names the first `limit` items, and counts the rest: `a, b and 3 more`.
pub fn name_some(items: &[impl Display], limit: usize) -> String {
    let named = items.iter().take(limit).join(", ");
    if items.len() > limit { format!("{named} and {} more", thousands((items.len() - limit) as u64)) } else { named }
}

/// Placeholder for a missing value.
pub const DASH: &str = "–";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_human_readable_values() {
        let actual = [0, 999, 1000, 128_417, 1_204_331].map(thousands);
        assert_eq!(actual, ["0", "999", "1,000", "128,417", "1,204,331"]);
        let actual = [0, 999, 1000, 61_400_000, 999_499, 999_500, 1_080_000_000_000].map(bytes);
        assert_eq!(actual, ["0 B", "999 B", "1.00 kB", "61.4 MB", "999 kB", "1.00 MB", "1.08 TB"]);
        let actual =
            [0, 800, 9_999, 45_000, 180_000, 6_960_000, 7_200_000, 7_320_000, 41 * 86_400_000].map(duration_ms);
        assert_eq!(actual, ["0.0 s", "0.8 s", "10.0 s", "45 s", "3 min", "116 min", "2 h", "2 h 2 min", "41 d"]);
        let actual = [0, 951_782_399_999, 951_782_400_000, 1_735_689_599_000, 1_763_757_296_000].map(timestamp);
        assert_eq!(actual[..3], ["1970-01-01 00:00:00", "2000-02-28 23:59:59", "2000-02-29 00:00:00"]);
        assert_eq!(actual[3..], ["2024-12-31 23:59:59", "2025-11-21 20:34:56"]);
        assert_eq!([percent(61, 100), percent(1, 0)], ["61 %", "–"]);
        assert_eq!([rate(0.0), rate(84e6)], ["–", "84.0 MB/s"]);
        assert_eq!([count(1, "blob"), count(3000, "blob")], ["1 blob", "3,000 blobs"]);
    }
}
