//! Region names and geographic coordinates.

use std::sync::Arc;

use crate::digest::truncate_input;
use crate::limits::REGION_NAME_BYTES_MAX;

/// A region's name: lower-case letters, digits and inner dashes. Cheap to clone.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, derive_more::Display, derive_more::Debug)]
#[debug("{_0}")]
pub struct RegionName(Arc<str>);

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid region name `{text}`: use 1 to {REGION_NAME_BYTES_MAX} lower-case letters, digits and inner dashes")]
pub struct Error {
    /// The input, truncated.
    pub text: String,
}

impl RegionName {
    pub fn parse(text: &str) -> Result<Self, Error> {
        let bytes = text.as_bytes();
        let is_valid = !bytes.is_empty()
            && bytes.len() <= REGION_NAME_BYTES_MAX
            && bytes.iter().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || *b == b'-')
            && bytes.first() != Some(&b'-')
            && bytes.last() != Some(&b'-');
        if is_valid { Ok(RegionName(text.into())) } else { Err(Error { text: truncate_input(text) }) }
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// A region's location in millionths of a degree, which keeps floating point out of the replicated state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Coordinates {
    pub latitude_micros: i32,
    pub longitude_micros: i32,
}
