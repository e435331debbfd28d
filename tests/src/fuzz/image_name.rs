//! Image names as people type or paste them.

use domain::image_name::{Pasted, parse};
use domain::{Digest, Reference, RepositoryName, Tag};

use super::assert_short_message;

pub fn check(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else { return };
    let parsed = parse(text).map_err(|error| assert_short_message(&error)).ok();
    assert_eq!(parsed, oracle(text), "{text:?}");
    if parsed.is_some() {
        let url = format!("oci://registry.example.com/{text}");
        let resolved = Pasted::parse(&url).map(|pasted| pasted.resolve(true, true));
        assert_eq!(resolved, Some(Ok(text)), "exactly one host is removed");
    }
    let Some(pasted) = Pasted::parse(text) else { return };
    assert!(text.ends_with(&format!("{}/{}", pasted.host, pasted.path)));
    assert!(!pasted.path.trim_matches('/').is_empty(), "an address alone must not select all repositories");
    match pasted.resolve(false, false) {
        Ok(name) => assert_eq!(name, text, "another registry's host must stay"),
        Err(error) => assert_short_message(&error),
    }
}

/// Reads from the left. The target `reference` checks the parsers of the parts.
fn oracle(text: &str) -> Option<(RepositoryName, Option<Reference>)> {
    let (name, rest) = text.split_at(text.find([':', '@']).unwrap_or(text.len()));
    let (tag, digest) = rest.split_at(rest.find('@').unwrap_or(rest.len()));
    let tag = tag.strip_prefix(':').map(Tag::parse).transpose().ok()?;
    let reference = match digest.strip_prefix('@') {
        Some(digest) => Some(Reference::Digest(Digest::parse(digest).ok()?)),
        None => tag.map(Reference::Tag),
    };
    Some((RepositoryName::parse(name).ok()?, reference))
}
