//! Checks the `Range` header parser. An input is the blob size, a line feed, and the header value.

use domain::range::{ByteRange, RANGES_MAX, RangeSelection, parse_range};

use super::{parse_decimal, split_first_line};

/// An invalid size defaults to 2048.
pub fn check(bytes: &[u8]) {
    let (size, header) = split_first_line(bytes);
    let Ok(header) = std::str::from_utf8(header) else { return };
    let size = std::str::from_utf8(size).ok().and_then(|size| size.parse().ok()).unwrap_or(2048);
    let parsed = parse_range(header, size);
    assert_eq!(parsed, parse_range(header, size), "parsing must be deterministic");
    let ranges = match &parsed {
        RangeSelection::Full | RangeSelection::Unsatisfiable => &[],
        RangeSelection::One(range) => std::slice::from_ref(range),
        RangeSelection::Many(ranges) => ranges.as_slice(),
    };
    for range in ranges {
        assert!(range.start < range.end && range.end <= size, "{range:?} of {size} bytes");
    }
    assert!(ranges.len() <= RANGES_MAX);
    let pairs: Vec<_> = ranges.iter().map(|range| (u128::from(range.start), u128::from(range.end) - 1)).collect();
    match oracle(header, u128::from(size)) {
        None => assert_eq!(parsed, RangeSelection::Full, "{header:?} of {size}"),
        Some(expected) if expected.is_empty() => {
            assert_eq!(parsed, RangeSelection::Unsatisfiable, "{header:?} of {size}")
        }
        Some(expected) => {
            assert_eq!(pairs, expected, "{header:?} of {size}");
            assert_eq!(matches!(parsed, RangeSelection::One(_)), expected.len() == 1);
            assert_eq!(parse_range(&format_ranges(ranges), size), parsed, "round trip");
        }
    }
}

fn format_ranges(ranges: &[ByteRange]) -> String {
    let specs: Vec<String> = ranges.iter().map(|range| format!("{}-{}", range.start, range.end - 1)).collect();
    format!("bytes={}", specs.join(","))
}

/// Returns the first and last offset of each satisfiable range, or `None` if the header must be ignored. A reversed
/// range is unsatisfiable, as the conformance tests require.
///
/// Source: RFC 9110 §14.1.1 and §14.1.2, and §5.6.1 for lists.
fn oracle(header: &str, size: u128) -> Option<Vec<(u128, u128)>> {
    let value = header.trim_matches(|char| char == ' ' || char == '\t');
    let unit = value.get(..6).filter(|unit| unit.to_lowercase() == "bytes=")?;
    let specs: Vec<&str> = value[unit.len()..].split(',').map(|spec| spec.trim_matches(['\t', ' '])).collect();
    let specs: Vec<&str> = specs.into_iter().filter(|spec| !spec.is_empty()).collect();
    if specs.is_empty() || specs.len() > RANGES_MAX {
        return None;
    }
    let mut satisfiable = Vec::new();
    for spec in specs {
        let dash = spec.find('-')?;
        let (first, last) = (&spec[..dash], &spec[dash + 1..]);
        let (first, last) = match (first, last) {
            ("", suffix) => {
                let length = parse_decimal(suffix)?.min(size);
                if length == 0 {
                    continue;
                }
                (size - length, size - 1)
            }
            (first, "") => (parse_decimal(first)?, u128::MAX),
            (first, last) => (parse_decimal(first)?, parse_decimal(last)?),
        };
        if first <= last && first < size {
            satisfiable.push((first, last.min(size - 1)));
        }
    }
    Some(satisfiable)
}
