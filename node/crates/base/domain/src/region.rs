//! The names of regions, members and availability zones, and geographic coordinates.

use std::sync::Arc;

use crate::digest::truncate_input;
use crate::limits::{REGION_NAME_BYTES_MAX, ZONE_NAME_BYTES_MAX};

/// A region's name: lower-case letters, digits and inner dashes. Cheap to clone.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, derive_more::Display, derive_more::Debug)]
#[debug("{_0}")]
pub struct RegionName(Arc<str>);

/// A member's name, which is unique in the cluster. It has the grammar of a [`RegionName`]. Cheap to clone.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, derive_more::Display, derive_more::Debug)]
#[debug("{_0}")]
pub struct MemberName(Arc<str>);

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid {kind} name `{text}`: use 1 to {REGION_NAME_BYTES_MAX} lower-case letters, digits and inner dashes")]
pub struct Error {
    /// `region` or `member`.
    pub kind: &'static str,
    /// The input, truncated.
    pub text: String,
}

fn parse_name(kind: &'static str, text: &str) -> Result<Arc<str>, Error> {
    let bytes = text.as_bytes();
    let is_valid = !bytes.is_empty()
        && bytes.len() <= REGION_NAME_BYTES_MAX
        && bytes.iter().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || *b == b'-')
        && bytes.first() != Some(&b'-')
        && bytes.last() != Some(&b'-');
    if is_valid { Ok(text.into()) } else { Err(Error { kind, text: truncate_input(text) }) }
}

impl RegionName {
    pub fn parse(text: &str) -> Result<Self, Error> {
        parse_name("region", text).map(RegionName)
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The name of a member that joins this region without a name of its own.
    pub fn default_member(&self) -> MemberName {
        MemberName(self.0.clone())
    }
}

impl MemberName {
    pub fn parse(text: &str) -> Result<Self, Error> {
        parse_name("member", text).map(MemberName)
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The region whose [default member](RegionName::default_member) has this name.
    pub fn default_region(&self) -> RegionName {
        RegionName(self.0.clone())
    }
}

/// Marks the members of a region that can fail together. Zones of different regions are unrelated, even if they have
/// the same name. Cheap to clone.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, derive_more::Display, derive_more::Debug)]
#[debug("{_0}")]
pub struct AvailabilityZone(Arc<str>);

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid zone `{text}`: use 1 to {ZONE_NAME_BYTES_MAX} letters, digits, `-`, `_` and `.`")]
pub struct ZoneError {
    /// The input, truncated.
    pub text: String,
}

impl AvailabilityZone {
    pub fn parse(text: &str) -> Result<Self, ZoneError> {
        let is_valid = (1..=ZONE_NAME_BYTES_MAX).contains(&text.len())
            && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_' | b'.'));
        if is_valid { Ok(AvailabilityZone(text.into())) } else { Err(ZoneError { text: truncate_input(text) }) }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_says_which_name_is_invalid() {
        assert!(RegionName::parse("Paris").unwrap_err().to_string().starts_with("invalid region name `Paris`"));
        assert!(MemberName::parse("paris-").unwrap_err().to_string().starts_with("invalid member name `paris-`"));
    }

    #[test]
    fn zone_accepts_the_names_of_cloud_providers() {
        for text in ["us-east-1a", "1", "PHX-AD-1", "rack_2.b"] {
            assert_eq!(AvailabilityZone::parse(text).unwrap().as_str(), text);
        }
        let too_long = "a".repeat(ZONE_NAME_BYTES_MAX + 1);
        for text in ["", "a b", "a\n", "é", too_long.as_str()] {
            assert!(AvailabilityZone::parse(text).is_err(), "{text}");
        }
    }
}
