//! `multipart/byteranges` responses for several ranges of one blob (RFC 9110 §14.6). The total length is computed in
//! advance, so they have a `Content-Length`.

use std::collections::VecDeque;

use axum::body::Body;
use bytes::Bytes;
use domain::limits::HASH_CHUNK_BYTES;
use domain::{ByteRange, Digest};
use futures_util::{Stream, StreamExt as _, TryStreamExt as _, stream};
use http::response::Builder;
use http::{Response, StatusCode, header};

/// Each range that starts before the end of its predecessor may read and verify the same chunk again.
const BACKWARD_RANGES_MAX: usize = 128;
/// A larger gap between two ranges is not worth sending between regions.
const REMOTE_GAP_BYTES_MAX: u64 = 64 * 1024;
/// The round trips for more spans would take longer than the bytes between them.
const REMOTE_SPANS_MAX: usize = 64;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct MultipartLayout {
    boundary: String,
    /// Each part's headers and range.
    parts: VecDeque<(String, ByteRange)>,
    /// The closing boundary.
    end: String,
}

impl MultipartLayout {
    /// Lays out ranges of a blob of `size` bytes. Returns `None` if they add up to more than the blob, or if too many
    /// are out of order. The caller then serves the full blob, which prevents amplification.
    pub(super) fn new(digest: &Digest, size: u64, ranges: &[ByteRange]) -> Option<Self> {
        let requested = ranges.iter().try_fold(0u64, |sum, range| sum.checked_add(range.bytes()))?;
        let backward = ranges.windows(2).filter(|pair| pair[1].start < pair[0].end).count();
        if requested > size || backward > BACKWARD_RANGES_MAX {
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

    /// Builds the response. `content` must yield the bytes of `spans`, which come from [`merge_ranges`].
    pub(super) fn into_response<E: Into<axum::BoxError> + Send + 'static>(
        self,
        response: Builder,
        spans: Vec<ByteRange>,
        content: impl Stream<Item = Result<Bytes, E>> + Send + 'static,
    ) -> http::Result<Response<Body>> {
        let response = response
            .status(StatusCode::PARTIAL_CONTENT)
            .header(header::CONTENT_TYPE, self.content_type())
            .header(header::CONTENT_LENGTH, self.content_length());
        let mut encoder = PartEncoder { parts: self.parts, spans: spans.into() };
        let parts = content.map_ok(move |piece| stream::iter(encoder.encode(&piece)).map(Ok::<_, E>)).try_flatten();
        response.body(Body::from_stream(parts.chain(stream::iter([Ok(Bytes::from(self.end))]))))
    }

    fn content_length(&self) -> u64 {
        let parts: u64 = self.parts.iter().map(|(head, range)| head.len() as u64 + range.bytes()).sum();
        parts + self.end.len() as u64
    }

    fn content_type(&self) -> String {
        format!("multipart/byteranges; boundary={}", self.boundary)
    }
}

/// Merges ascending ranges into spans that are read in one piece, if at most `gap_chunks_max` whole hash chunks lie
/// between them. Reads are verified in such chunks, so with zero no chunk is read twice or without need.
pub(super) fn merge_ranges(ranges: &[ByteRange], gap_chunks_max: u64) -> Vec<ByteRange> {
    let chunk_bytes = HASH_CHUNK_BYTES as u64;
    let is_near = |a: &ByteRange, b: &ByteRange| {
        a.end <= b.start && (b.start / chunk_bytes).saturating_sub(a.end.div_ceil(chunk_bytes)) <= gap_chunks_max
    };
    merge_by(ranges, is_near)
}

/// The spans in which to read ranges from another region. Its nodes can send a range without the rest of its chunk.
pub(super) fn merge_remote_ranges(ranges: &[ByteRange]) -> Vec<ByteRange> {
    let spans = merge_by(ranges, |a, b| b.start.checked_sub(a.end).is_some_and(|gap| gap <= REMOTE_GAP_BYTES_MAX));
    if spans.len() <= REMOTE_SPANS_MAX { spans } else { merge_ranges(ranges, 0) }
}

fn merge_by(ranges: &[ByteRange], is_near: impl Fn(&ByteRange, &ByteRange) -> bool) -> Vec<ByteRange> {
    ranges.chunk_by(is_near).map(|group| ByteRange { start: group[0].start, end: group[group.len() - 1].end }).collect()
}

/// Cuts the parts out of the spans. Both queues shrink as bytes pass.
struct PartEncoder {
    parts: VecDeque<(String, ByteRange)>,
    spans: VecDeque<ByteRange>,
}

impl PartEncoder {
    /// Takes the next bytes of the current span, and returns what to send.
    fn encode(&mut self, piece: &Bytes) -> Vec<Bytes> {
        let mut output = Vec::new();
        let Some(span) = self.spans.front_mut() else { return output };
        let offset = span.start;
        let end = offset + piece.len() as u64;
        span.start = end;
        if end >= span.end {
            self.spans.pop_front();
        }
        let index = |position: u64| usize::try_from(position - offset).unwrap_or(piece.len());
        let mut position = offset;
        while let Some((head, range)) =
            self.parts.front_mut().filter(|(_, range)| (position..end).contains(&range.start))
        {
            if !head.is_empty() {
                output.push(Bytes::from(std::mem::take(head)));
            }
            position = range.end.min(end);
            output.push(piece.slice(index(range.start)..index(position)));
            range.start = position;
            if position == range.end {
                self.parts.pop_front();
            }
        }
        output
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
    fn ranges_in_neighbouring_chunks_share_a_read() {
        let chunk = HASH_CHUNK_BYTES as u64;
        let far = range(3 * chunk, 3 * chunk + 1);
        let ranges = [range(0, 1), range(5, 6), range(2 * chunk - 1, 2 * chunk), far, range(2, 3)];
        assert_eq!(merge_ranges(&ranges, 0), [range(0, 2 * chunk), far, range(2, 3)]);
        assert_eq!(merge_ranges(&ranges, u64::MAX), [range(0, far.end), range(2, 3)]);
    }

    #[test]
    fn sparse_ranges_from_another_region_are_read_separately() {
        let spans = |count: u64, step: u64| {
            merge_remote_ranges(&Vec::from_iter((0..count).map(|index| range(index * step, index * step + 100)))).len()
        };
        let chunk = HASH_CHUNK_BYTES as u64;
        assert_eq!([spans(31, chunk), spans(31, 1000), spans(1000, chunk)], [31, 1, 1]);
    }

    #[test]
    fn too_many_backward_ranges_are_rejected() {
        assert_eq!(MultipartLayout::new(&D, 1000, &[range(0, 1); BACKWARD_RANGES_MAX + 2]), None);
    }

    #[test]
    fn ranges_larger_than_blob_are_rejected() {
        assert_eq!(MultipartLayout::new(&D, 10, &[range(0, 10), range(0, 1)]), None);
        assert!(MultipartLayout::new(&D, 10, &[range(0, 9), range(9, 10)]).is_some());
    }
}
