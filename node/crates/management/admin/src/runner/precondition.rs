//! Evaluates `If-Match` and `If-None-Match` (RFC 9110 §13.1).

use domain::entity_tag::{opaque_value, split_list};
use http::{HeaderMap, HeaderName, header};

const ANY: &str = "*";

/// What a request expects of a resource's version. The default expects nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Precondition {
    if_match: Option<Vec<String>>,
    if_none_match: Option<Vec<String>>,
}

impl Precondition {
    /// The resource must still have this ETag.
    pub fn matching(etag: impl Into<String>) -> Precondition {
        Precondition { if_match: Some(vec![etag.into()]), if_none_match: None }
    }

    /// The resource must not exist.
    pub fn absent() -> Precondition {
        Precondition { if_match: None, if_none_match: Some(vec![ANY.to_owned()]) }
    }

    pub fn from_headers(headers: &HeaderMap) -> Precondition {
        let tags = |name: HeaderName| {
            let lines = headers.get_all(&name).iter().filter_map(|line| line.to_str().ok());
            headers.contains_key(&name).then(|| lines.flat_map(split_list).map(str::to_owned).collect())
        };
        Precondition { if_match: tags(header::IF_MATCH), if_none_match: tags(header::IF_NONE_MATCH) }
    }

    pub fn is_empty(&self) -> bool {
        *self == Precondition::default()
    }

    /// `current` is `None` if the resource does not exist.
    pub(crate) fn passes_if_match(&self, current: Option<&str>) -> bool {
        self.if_match.as_deref().is_none_or(|tags| contains(tags, current))
    }

    pub(crate) fn passes_if_none_match(&self, current: Option<&str>) -> bool {
        self.if_none_match.as_deref().is_none_or(|tags| !contains(tags, current))
    }
}

/// Weak tags count, because compressing proxies weaken the tags that they pass on.
fn contains(tags: &[String], current: Option<&str>) -> bool {
    current.is_some_and(|current| tags.iter().any(|tag| tag == ANY || opaque_value(tag) == current))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn if_match(line: &str) -> Precondition {
        Precondition::from_headers(&HeaderMap::from_iter([(header::IF_MATCH, line.as_bytes().try_into().unwrap())]))
    }

    #[test]
    fn if_match_needs_an_existing_resource_with_a_listed_tag() {
        for line in ["*", "7", "\"7\"", "W/\"7\"", "\"6\", \"7\""] {
            assert!(if_match(line).passes_if_match(Some("7")) && !if_match(line).passes_if_match(None), "{line}");
        }
    }

    #[test]
    fn empty_or_malformed_if_match_matches_nothing() {
        for line in ["", "\"\"", "\"*\"", "\"7", "é"] {
            assert!(!if_match(line).passes_if_match(Some("7")), "{line}");
        }
    }
}
