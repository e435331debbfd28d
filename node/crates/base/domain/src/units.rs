//! Parses the sizes and durations of config files, flags and query parameters. A number always needs a unit.

use bytesize::Unit;
use jiff::fmt::friendly::SpanParser;

use crate::text::escape;

/// Longer input is rejected.
const TEXT_BYTES_MAX: usize = 64;
/// 30.44 days.
const MONTH_MS: u64 = 2_630_016_000;
/// 365.25 days.
const YEAR_MS: u64 = 31_557_600_000;
/// The units that [`exact_duration`] writes.
const EXACT_UNITS: [(&str, u64); 5] = [("ms", 1), ("s", 1000), ("min", 60_000), ("h", 3_600_000), ("d", 86_400_000)];

/// An invalid size or duration.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("`{text}` {problem}")]
pub struct Error {
    text: String,
    problem: &'static str,
}

impl Error {
    fn new(text: &str, problem: &'static str) -> Self {
        Error { text: escape(&format!("{text:.TEXT_BYTES_MAX$}")).into_owned(), problem }
    }
}

/// Parses a size such as `500MB`, `10gb`, `1.5 GiB` or `10Gi` into bytes. `G` and `GB` are decimal, `Gi` and `GiB`
/// binary.
pub fn parse_size(text: &str) -> Result<u64, Error> {
    let text = text.trim();
    let invalid = || Error::new(text, "is not a size; write one such as 500MB, 10Gi or 1.5TB");
    let end = text.find(|char: char| !char.is_ascii_digit() && char != '.').filter(|_| text.len() <= TEXT_BYTES_MAX);
    let (number, unit) = text.split_at(end.ok_or_else(invalid)?);
    let factor = unit.trim_start().parse::<Unit>().map_err(|_| invalid())? * 1_u64;
    // `ByteSize::from_str` saturates and truncates: it makes 4.1GB one byte too small.
    let bytes = match number.parse::<u64>() {
        Ok(integer) => integer.checked_mul(factor),
        Err(_) => {
            let bytes = number.parse::<f64>().map_err(|_| invalid())? * factor as f64;
            (bytes < u64::MAX as f64).then(|| bytes.round() as u64)
        }
    };
    bytes.ok_or_else(|| Error::new(text, "is too large; write a size below 16EiB"))
}

/// Parses a duration such as `500ms`, `1h30m`, `1.5h` or `7 days` into milliseconds.
pub fn parse_duration_ms(text: &str) -> Result<u64, Error> {
    let text = text.trim();
    let invalid = || Error::new(text, "is not a duration; write one such as 30s, 1h30m or 7d");
    // jiff would also take a sign, a time of day, and `1,000s` for one second.
    if text.len() > TEXT_BYTES_MAX || text.contains(['+', '-', ':', ',']) {
        return Err(invalid());
    }
    if text.split(|char: char| !char.is_alphabetic()).any(|unit| unit == "M") {
        return Err(Error::new(text, "is ambiguous; write `min` or `months` instead of `M`"));
    }
    if text == "0" {
        return Ok(0);
    }
    let lowercase = text.to_lowercase();
    // An export may have any stored value, and jiff stops at 20,000 years.
    let exact = |(unit, unit_ms): (&str, u64)| lowercase.strip_suffix(unit)?.parse::<u64>().ok()?.checked_mul(unit_ms);
    if let Some(ms) = EXACT_UNITS.into_iter().find_map(exact) {
        return Ok(ms);
    }
    // jiff takes a fraction of an hour, but not of a day.
    let days = ["d", "day", "days"].into_iter().find_map(|unit| lowercase.strip_suffix(unit));
    if let Some(days) = days.filter(|days| days.contains('.') && !days.contains(char::is_alphabetic)) {
        return Ok(24 * parse_duration_ms(&format!("{days}h")).map_err(|_| invalid())?);
    }
    let span = SpanParser::new().parse_span(lowercase).map_err(|_| invalid())?;
    if span.get_microseconds() != 0 || span.get_nanoseconds() != 0 {
        return Err(Error::new(text, "is too precise; write a whole number of ms, s, min, h or d"));
    }
    // Each term is below 20,000 years, so the sum cannot overflow.
    let terms = [
        (i64::from(span.get_years()), YEAR_MS),
        (span.get_months().into(), MONTH_MS),
        (span.get_weeks().into(), 604_800_000),
        (span.get_days().into(), 86_400_000),
        (span.get_hours().into(), 3_600_000),
        (span.get_minutes(), 60_000),
        (span.get_seconds(), 1000),
        (span.get_milliseconds(), 1),
    ];
    terms.into_iter().map(|(count, unit_ms)| Ok(u64::try_from(count).map_err(|_| invalid())? * unit_ms)).sum()
}

/// Formats bytes in decimal units with three digits, such as `41.0 MB`.
pub fn format_size(bytes: u64) -> String {
    let (mut value, mut unit) = (bytes as f64, "B");
    for larger in ["kB", "MB", "GB", "TB", "PB"] {
        // A value that would round to 1000 uses the next unit.
        if value >= 999.5 {
            (value, unit) = (value / 1000.0, larger);
        }
    }
    let decimals = if unit == "B" { 0 } else { usize::from(value < 9.995) + usize::from(value < 99.95) };
    format!("{value:.decimals$} {unit}")
}

/// Formats a size as one word that [`parse_size`] reads back exactly, such as `100GB` or `512MiB`.
pub fn exact_size(bytes: u64) -> String {
    let decimal = [("B", 0), ("kB", 1), ("MB", 2), ("GB", 3), ("TB", 4)].map(|(unit, n)| (unit, 1000_u64.pow(n)));
    let binary = [("KiB", 1 << 10), ("MiB", 1 << 20), ("GiB", 1 << 30), ("TiB", 1 << 40)];
    in_largest_unit(bytes, decimal.into_iter().chain(binary))
}

/// Formats milliseconds as one word that [`parse_duration_ms`] reads back exactly, such as `7d` or `90min`.
pub fn exact_duration(ms: u64) -> String {
    in_largest_unit(ms, EXACT_UNITS.into_iter())
}

fn in_largest_unit(value: u64, units: impl Iterator<Item = (&'static str, u64)>) -> String {
    let exact = units.filter(|(_, factor)| value.is_multiple_of(*factor)).min_by_key(|(_, factor)| value / factor);
    exact.map(|(unit, factor)| format!("{}{unit}", value / factor)).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{prop_assert_eq, proptest};

    use super::*;

    #[test]
    fn exact_values_are_read_back() {
        for value in [0, 1, 1500, 512 << 20, 5_400_000, 100_000_000_000] {
            assert_eq!(parse_size(&exact_size(value)), Ok(value));
            assert_eq!(parse_duration_ms(&exact_duration(value)), Ok(value));
        }
        assert_eq!(parse_size(&exact_size(u64::MAX)), Ok(u64::MAX));
        assert_eq!(parse_duration_ms(&exact_duration(u64::MAX)), Ok(u64::MAX));
        assert_eq!([exact_size(512 << 20), exact_duration(5_400_000)], ["512MiB", "90min"]);
    }

    #[test]
    fn sizes_are_read_in_their_common_spellings() {
        for (text, bytes) in [
            ("0B", 0),
            ("3kB", 3000),
            ("3KB", 3000),
            ("10gb", 10_000_000_000),
            ("10G", 10_000_000_000),
            ("10Gi", 10 << 30),
            (" 1.5 GiB ", 3 << 29),
            (".5TiB", 1 << 39),
            ("4.1GB", 4_100_000_000),
            ("2pb", 2_000_000_000_000_000),
            ("18446744073709551615B", u64::MAX),
        ] {
            assert_eq!(parse_size(text), Ok(bytes), "{text}");
        }
    }

    #[test]
    fn unclear_and_oversized_sizes_are_refused() {
        for text in ["", "100", "GB", "-1GB", "1,5GB", "1 000MB", "1.2.3GB", "1e3MB", "1Gbit", "16EiB", "16.5EiB"] {
            assert!(parse_size(text).is_err(), "{text}");
        }
    }

    #[test]
    fn durations_are_read_in_their_common_spellings() {
        for text in ["90m", "90min", "1h30m", "1h 30m", "1.5h", "1 hour 30 minutes", " 90 MIN ", "5400000ms"] {
            assert_eq!(parse_duration_ms(text), Ok(5_400_000), "{text}");
        }
        for text in ["7d", "7days", "7 Days", "1w", "168H"] {
            assert_eq!(parse_duration_ms(text), Ok(604_800_000), "{text}");
        }
        assert_eq!(parse_duration_ms("0"), Ok(0));
        assert_eq!(parse_duration_ms("0.25s"), Ok(250));
        assert_eq!(["1.5d", "1.5 days"].map(parse_duration_ms), [Ok(129_600_000), Ok(129_600_000)]);
        assert_eq!(parse_duration_ms("6months"), Ok(15_780_096_000));
        assert_eq!(parse_duration_ms("5years"), Ok(157_788_000_000));
    }

    #[test]
    fn unclear_and_oversized_durations_are_refused() {
        for text in ["", "30", "s", "-1s", "1h30", "1 30m", "1,5h", "6M", "1us", "18446744073709551615s 1000ms"] {
            assert!(parse_duration_ms(text).is_err(), "{text}");
        }
        for text in ["1,000s", "1:30:00", "2 days ago", "P1D", "1.5w", "30m1h", "0.5ms", "20000years"] {
            assert!(parse_duration_ms(text).is_err(), "{text}");
        }
    }

    #[test]
    fn error_shows_a_short_escaped_text() {
        let error = parse_size(&format!("\u{1b}{}", "x".repeat(1000))).expect_err("not a size").to_string();
        assert!(error.starts_with(r"`\u{1b}x") && error.len() < 200, "{error}");
    }

    proptest! {
        #[test]
        fn whole_numbers_are_exact_up_to_overflow(bits: u64, shift in 0..64_u32) {
            let number = bits >> shift;
            for (unit, ms) in [("ms", 1), ("s", 1000), ("min", 60_000), ("h", 3_600_000), ("d", 86_400_000)] {
                prop_assert_eq!(parse_duration_ms(&format!("{number}{unit}")).ok(), number.checked_mul(ms));
            }
            prop_assert_eq!(parse_size(&format!("{number}MiB")).ok(), number.checked_mul(1 << 20));
        }
    }
}
