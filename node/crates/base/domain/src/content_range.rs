//! Parses the `Content-Range` header of an upload chunk: `FIRST-LAST`, both inclusive, digits only.

use crate::digest::truncate_input;

/// The position of a chunk within its upload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Chunk {
    pub offset: u64,
    /// In bytes; at least 1.
    pub length: u64,
}

/// A malformed header. HTTP 400 BLOB_UPLOAD_INVALID; the upload is unchanged.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid Content-Range `{text}`: expected FIRST-LAST with FIRST <= LAST")]
pub struct Error {
    /// The input, truncated.
    pub text: String,
}

/// Parses `^[0-9]+-[0-9]+$` (OCI distribution-spec, "Pushing a blob in chunks").
pub fn parse(text: &str) -> Result<Chunk, Error> {
    let bad = || Error { text: truncate_input(text) };
    let number = |digits: &str| {
        let is_number = !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit());
        is_number.then(|| digits.parse::<u64>().ok()).flatten()
    };
    let (first, last) = text.split_once('-').ok_or_else(bad)?;
    let (Some(first), Some(last)) = (number(first), number(last)) else { return Err(bad()) };
    let length = last.checked_sub(first).and_then(|span| span.checked_add(1)).ok_or_else(bad)?;
    Ok(Chunk { offset: first, length })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_only_first_dash_last() {
        assert_eq!(parse("0-511"), Ok(Chunk { offset: 0, length: 512 }));
        assert_eq!(parse("7-7"), Ok(Chunk { offset: 7, length: 1 }));
        for bad in [
            "",
            "-",
            "0",
            "0-",
            "-5",
            "5-4",
            "a-b",
            "0-5/6",
            "bytes 0-5",
            "0 - 5",
            "+0-5",
            "0-5-6",
            "0-18446744073709551615",
            "0-99999999999999999999",
        ] {
            assert!(parse(bad).is_err(), "{bad}");
        }
    }
}
