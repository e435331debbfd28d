//! Compresses and parses scan documents. They come from workers, which read untrusted images, so all are bounded.

use std::io::{Read as _, Write as _};

use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The largest document or submission, uncompressed.
pub const BYTES_MAX: usize = 64 << 20;

/// The largest document or submission, compressed.
pub const COMPRESSED_BYTES_MAX: usize = 16 << 20;

/// The most packages in a package set, and the most findings of one.
pub const ENTRIES_MAX: usize = 200_000;

/// The longest name, version or URL.
pub const TEXT_BYTES_MAX: usize = 2048;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("the document is larger than 64 MiB, or than 16 MiB compressed")]
    TooLarge,
    #[error("invalid {kind}: {reason}")]
    Invalid { kind: &'static str, reason: String },
}

impl Error {
    pub(crate) fn invalid(kind: &'static str, reason: impl std::fmt::Display) -> Error {
        Error::Invalid { kind, reason: domain::text::shorten(&domain::text::escape(&reason.to_string())) }
    }
}

/// Compresses with gzip. The header has no timestamp, so equal input gives equal output.
pub fn compress(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
    encoder.write_all(bytes).and_then(|()| encoder.finish()).expect("writing to memory succeeds")
}

pub fn decompress(compressed: &[u8]) -> Result<Vec<u8>, Error> {
    check_size(compressed, COMPRESSED_BYTES_MAX)?;
    let mut bytes = Vec::new();
    let mut decoder = GzDecoder::new(compressed).take(BYTES_MAX as u64 + 1);
    decoder.read_to_end(&mut bytes).map_err(|error| Error::invalid("gzip data", error))?;
    // Security control: scan-document-size
    if bytes.len() > BYTES_MAX {
        return Err(Error::TooLarge);
    }
    Ok(bytes)
}

pub(crate) fn to_json(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("documents have only string keys")
}

pub(crate) fn parse<T: DeserializeOwned>(kind: &'static str, json: &[u8]) -> Result<T, Error> {
    check_size(json, BYTES_MAX)?;
    serde_json::from_slice(json).map_err(|error| Error::invalid(kind, error))
}

/// Makes untrusted text printable on one line, and cuts it to `bytes_max`. Idempotent.
pub fn printable(text: &str, bytes_max: usize) -> String {
    let escaped = domain::text::escape(text);
    escaped[..escaped.floor_char_boundary(bytes_max)].to_owned()
}

pub(crate) fn check_size(bytes: &[u8], bytes_max: usize) -> Result<(), Error> {
    if bytes.len() > bytes_max { Err(Error::TooLarge) } else { Ok(()) }
}

pub(crate) fn check_count(kind: &'static str, count: usize) -> Result<(), Error> {
    if count > ENTRIES_MAX {
        return Err(Error::invalid(kind, format!("{count} entries exceed the limit of {ENTRIES_MAX}")));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decompression_stops_at_the_limit() {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
        encoder.write_all(&vec![b' '; BYTES_MAX + 1]).unwrap();
        assert_eq!(decompress(&encoder.finish().unwrap()).map(|bytes| bytes.len()), Err(Error::TooLarge));
    }

    #[test]
    fn truncated_or_uncompressed_data_is_invalid() {
        let compressed = compress(b"{}");
        assert_eq!(decompress(&compressed).unwrap(), b"{}");
        assert!(matches!(decompress(&compressed[..compressed.len() - 1]), Err(Error::Invalid { .. })));
        assert!(matches!(decompress(b"{\"findings\": []}"), Err(Error::Invalid { .. })));
    }
}
