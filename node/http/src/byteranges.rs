//! `multipart/byteranges` responses for several ranges of one blob (RFC 9110 §14.6). The total length is computed in
//! advance, so they have a `Content-Length`.

use domain::{ByteRange, Digest};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct MultipartLayout {
    boundary: String,
    /// Each part's headers and range.
    pub(super) parts: Vec<(String, ByteRange)>,
    /// The closing boundary.
    pub(super) end: String,
}

impl MultipartLayout {
    /// Lays out ranges of a blob of `size` bytes. Returns `None` if they add up to more than the blob. The caller then
    /// serves the full blob, which prevents amplification through overlapping ranges.
    pub(super) fn new(digest: &Digest, size: u64, ranges: &[ByteRange]) -> Option<Self> {
        let requested = ranges.iter().try_fold(0u64, |sum, range| sum.checked_add(range.bytes()))?;
        if requested > size {
            return None;
        }
        // A blob cannot contain its own hash, so it cannot contain this boundary.
        let boundary = format!("longshore-{}", &digest.hex()[..40]);
        let head = |index: usize, range: &ByteRange| {
            let lead = if index == 0 { "" } else { "\r\n" };
            format!(
                "{lead}--{boundary}\r\nContent-Type: application/octet-stream\r\nContent-Range: {}\r\n\r\n",
                content_range(*range, size)
            )
        };
        let parts = ranges.iter().enumerate().map(|(index, range)| (head(index, range), *range)).collect();
        let end = format!("\r\n--{boundary}--\r\n");
        Some(MultipartLayout { boundary, parts, end })
    }

    pub(super) fn content_length(&self) -> u64 {
        let parts: u64 = self.parts.iter().map(|(head, range)| head.len() as u64 + range.bytes()).sum();
        parts + self.end.len() as u64
    }

    pub(super) fn content_type(&self) -> String {
        format!("multipart/byteranges; boundary={}", self.boundary)
    }
}

pub(super) fn content_range(range: ByteRange, size: u64) -> String {
    format!("bytes {}-{}/{size}", range.start, range.end - 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    const D: Digest = Digest::Sha256([0xab; 32]);

    fn range(start: u64, end: u64) -> ByteRange {
        ByteRange { start, end }
    }

    #[test]
    fn content_length_matches_body() {
        let layout = MultipartLayout::new(&D, 10, &[range(0, 2), range(5, 9)]).expect("valid ranges");
        let mut text = String::new();
        for (head, range) in &layout.parts {
            text.push_str(head);
            text.push_str(&"x".repeat(usize::try_from(range.bytes()).expect("small")));
        }
        text.push_str(&layout.end);
        assert_eq!(text.len() as u64, layout.content_length());
        let boundary = layout.content_type().split_once("boundary=").map(|(_, rest)| rest.to_owned()).expect("one");
        assert_eq!(text.matches(&format!("--{boundary}\r\n")).count(), 2);
        assert!(text.contains("Content-Range: bytes 5-8/10\r\n\r\nxxxx\r\n--"), "{text}");
        assert!(text.ends_with(&format!("\r\n--{boundary}--\r\n")));
    }

    #[test]
    fn ranges_larger_than_blob_are_rejected() {
        assert_eq!(MultipartLayout::new(&D, 10, &[range(0, 10), range(0, 1)]), None);
        assert!(MultipartLayout::new(&D, 10, &[range(0, 9), range(9, 10)]).is_some());
    }
}
