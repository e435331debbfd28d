//! Tag names.

use std::sync::Arc;

use crate::digest::truncate_input;
use crate::limits::TAG_BYTES_MAX;

/// A tag such as `latest`, valid by construction. Cheap to clone. Ordered by bytes, as listings are.
///
/// Source: OCI distribution-spec, `[a-zA-Z0-9_][a-zA-Z0-9._-]{0,127}`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, derive_more::Display, derive_more::Debug)]
#[debug("{_0}")]
pub struct Tag(Arc<str>);

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "invalid tag `{text}`: use 1 to {TAG_BYTES_MAX} letters, digits, `_`, `.` and `-`, not starting with `.` or `-`"
)]
pub struct Error {
    /// The input, truncated.
    pub text: String,
}

impl Tag {
    pub fn parse(text: &str) -> Result<Self, Error> {
        let bytes = text.as_bytes();
        let is_name_char = |byte: &u8| byte.is_ascii_alphanumeric() || *byte == b'_';
        let valid = bytes.first().is_some_and(is_name_char)
            && bytes.len() <= TAG_BYTES_MAX
            && bytes.iter().all(|byte| is_name_char(byte) || matches!(byte, b'.' | b'-'));
        if valid { Ok(Tag(text.into())) } else { Err(Error { text: truncate_input(text) }) }
    }

    /// True if the name ends like the tags in which cosign keeps signatures, attestations and SBOMs.
    pub fn has_cosign_suffix(&self) -> bool {
        matches!(self.0.split_once('.'), Some((_, "sig" | "att" | "sbom")))
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tags_follow_the_specification() {
        for valid in ["a", "_", "V1.0-rc_1", "0"] {
            assert!(Tag::parse(valid).is_ok(), "{valid}");
        }
        let long = "a".repeat(129);
        for bad in ["", ".a", "-a", "a:b", "a/b", "a+b", long.as_str(), "ä"] {
            assert!(Tag::parse(bad).is_err(), "{bad}");
        }
        assert!(Tag::parse(&"a".repeat(128)).is_ok());
    }
}
