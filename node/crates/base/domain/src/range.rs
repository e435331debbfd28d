//! Byte ranges and the HTTP `Range` header.

/// The non-empty byte range `start..end`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ByteRange {
    pub start: u64,
    /// One past the last byte.
    pub end: u64,
}

impl ByteRange {
    /// The length in bytes.
    pub fn bytes(self) -> u64 {
        self.end - self.start
    }
}

/// A `Range` header resolved against the size of the content (RFC 9110 §14.1.2).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RangeSelection {
    /// No usable range: 200 with the full content.
    Full,
    /// One satisfiable range: 206.
    One(ByteRange),
    /// Up to [`RANGES_MAX`] satisfiable ranges: 206 multipart, or the full content.
    Many(Vec<ByteRange>),
    /// No satisfiable range: 416.
    Unsatisfiable,
}

/// A request with more ranges gets the full content. podman aims for at most 1,024 in a partial pull.
pub const RANGES_MAX: usize = 2048;

/// Optional whitespace around values and list elements (RFC 9110 §5.6.3).
const SPACES: [char; 2] = [' ', '\t'];

/// Parses a `Range` header for content of `size` bytes.
///
/// Malformed headers and other units are ignored, following RFC 9110. A reversed range such as `500-0` is
/// unsatisfiable, as the OCI conformance tests expect.
pub fn parse_range(header: &str, size: u64) -> RangeSelection {
    let Some((unit, list)) = header.trim_matches(SPACES).split_once('=') else { return RangeSelection::Full };
    if !unit.eq_ignore_ascii_case("bytes") {
        return RangeSelection::Full;
    }
    let mut ranges = Vec::new();
    let mut count = 0;
    for part in list.split(',').map(|part| part.trim_matches(SPACES)).filter(|part| !part.is_empty()) {
        count += 1;
        if count > RANGES_MAX {
            return RangeSelection::Full;
        }
        let Ok(range) = parse_part(part, size) else { return RangeSelection::Full };
        ranges.extend(range);
    }
    match (count, ranges.len()) {
        (0, _) => RangeSelection::Full,
        (_, 0) => RangeSelection::Unsatisfiable,
        (_, 1) => RangeSelection::One(ranges[0]),
        _ => RangeSelection::Many(ranges),
    }
}

fn parse_number(text: &str) -> Result<u64, ()> {
    if text.is_empty() || !text.bytes().all(|b| b.is_ascii_digit()) {
        return Err(());
    }
    // A number that overflows is past the end of any blob.
    Ok(text.parse().unwrap_or(u64::MAX))
}

fn parse_part(part: &str, size: u64) -> Result<Option<ByteRange>, ()> {
    let (first, last) = part.split_once('-').ok_or(())?;
    if first.is_empty() {
        let suffix = parse_number(last)?;
        let start = size.saturating_sub(suffix);
        return Ok((suffix > 0 && size > 0).then_some(ByteRange { start, end: size }));
    }
    let start = parse_number(first)?;
    let end = if last.is_empty() { size } else { parse_number(last)?.saturating_add(1).min(size) };
    Ok((start < end).then_some(ByteRange { start, end }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn one(start: u64, end: u64) -> RangeSelection {
        RangeSelection::One(ByteRange { start, end })
    }

    #[test]
    fn parses_oci_conformance_ranges() {
        assert_eq!(parse_range("bytes=500-1499", 2048), one(500, 1500));
        assert_eq!(parse_range("bytes=500-", 2048), one(500, 2048));
        assert_eq!(parse_range("bytes=-500", 2048), one(1548, 2048));
        assert_eq!(parse_range("bytes=2000-5000", 2048), one(2000, 2048));
        assert_eq!(parse_range("bytes=500-0", 2048), RangeSelection::Unsatisfiable);
        assert_eq!(parse_range("bytes=5000-10000", 2048), RangeSelection::Unsatisfiable);
    }

    #[test]
    fn handles_unusual_headers() {
        assert_eq!(parse_range("items=0-1", 10), RangeSelection::Full);
        assert_eq!(parse_range("\tBytes=0-1 ", 10), one(0, 2));
        assert_eq!(parse_range("bytes =0-1", 10), RangeSelection::Full);
        assert_eq!(parse_range("bytes=\u{a0}0-1", 10), RangeSelection::Full);
        assert_eq!(parse_range("bytes=a-b", 10), RangeSelection::Full);
        assert_eq!(parse_range("bytes=", 10), RangeSelection::Full);
        assert_eq!(parse_range("bytes=-0", 10), RangeSelection::Unsatisfiable);
        assert_eq!(parse_range("bytes=0-0", 0), RangeSelection::Unsatisfiable);
        assert_eq!(parse_range("bytes=-5", 0), RangeSelection::Unsatisfiable);
        assert_eq!(parse_range("bytes=0-99999999999999999999999", 10), one(0, 10));
        assert_eq!(
            parse_range("bytes=0-0, 5-6", 10),
            RangeSelection::Many(vec![ByteRange { start: 0, end: 1 }, ByteRange { start: 5, end: 7 }])
        );
        assert_eq!(parse_range(&format!("bytes={}", "0-0,".repeat(RANGES_MAX + 1)), 10), RangeSelection::Full);
    }
}
