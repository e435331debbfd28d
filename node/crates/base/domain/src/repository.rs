//! Repository names.

use std::sync::Arc;

use crate::digest::truncate_input;
use crate::limits::REPOSITORY_NAME_BYTES_MAX;

/// A repository name such as `team/api`, valid by construction. Cheap to clone.
///
/// Source: OCI distribution-spec, "Pulling manifests", `<name>`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, derive_more::Display, derive_more::Debug)]
#[debug("{_0}")]
pub struct RepositoryName(Arc<str>);

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("repository name has {given} bytes, at most {REPOSITORY_NAME_BYTES_MAX} are allowed")]
    TooLong { given: usize },
    #[error(
        "invalid repository name `{text}`: use lower-case letters and digits, joined by `.`, `_`, `__` or dashes, in \
         components separated by `/`"
    )]
    Malformed {
        /// The input, truncated.
        text: String,
    },
}

impl RepositoryName {
    /// Parses components of the form `[a-z0-9]+((\.|_|__|-+)[a-z0-9]+)*`, separated by `/`.
    pub fn parse(text: &str) -> Result<Self, Error> {
        if text.len() > REPOSITORY_NAME_BYTES_MAX {
            return Err(Error::TooLong { given: text.len() });
        }
        if text.split('/').all(is_component) {
            Ok(RepositoryName(text.into()))
        } else {
            Err(Error::Malformed { text: truncate_input(text) })
        }
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// A prefix as people write it in commands and forms: `/` for the empty one, which covers all repositories.
pub fn prefix_argument(prefix: &str) -> &str {
    if prefix.is_empty() { "/" } else { prefix }
}

fn is_component(text: &str) -> bool {
    let is_alphanumeric = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
    let bytes = text.as_bytes();
    let (Some(&first), Some(&last)) = (bytes.first(), bytes.last()) else { return false };
    if !is_alphanumeric(first) || !is_alphanumeric(last) {
        return false;
    }
    bytes.split(|&byte| is_alphanumeric(byte)).all(|separator| match separator {
        [] | [b'.'] | [b'_'] | [b'_', b'_'] => true,
        dashes => dashes.iter().all(|&byte| byte == b'-'),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_follow_the_specification() {
        for good in ["a", "a/b", "team/api", "a.b_c__d-e---f/0", "x/blobs/manifests/y", "v2/_x".trim_end_matches("/_x")]
        {
            assert!(RepositoryName::parse(good).is_ok(), "{good}");
        }
        let long = "a".repeat(256);
        for bad in ["", "/", "a//b", "A/b", "a/", "/a", "a..b", "a___b", "-a", "a-", "a._b", "a b", "ä", long.as_str()]
        {
            assert!(RepositoryName::parse(bad).is_err(), "{bad}");
        }
        assert!(RepositoryName::parse(&"a".repeat(255)).is_ok());
    }
}
