//! Checks the parsers for repository names, tags and references. A reference is a tag or a digest.

use domain::{Digest, Reference, RepositoryName, Tag};

use super::{assert_short_message, digest};

/// Parses the input as a repository name, a tag and a reference.
pub fn check(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else { return };
    let name = RepositoryName::parse(text);
    assert_eq!(name, RepositoryName::parse(text), "parsing must be deterministic");
    assert_eq!(name.is_ok(), is_name(text), "{text:?} as a name was read as {name:?}");
    match &name {
        Ok(name) => assert_eq!((name.as_str(), name.to_string().as_str()), (text, text)),
        Err(error) => assert_short_message(error),
    }
    let tag = Tag::parse(text);
    assert_eq!(tag.is_ok(), is_tag(text), "{text:?} as a tag was read as {tag:?}");
    match &tag {
        Ok(tag) => assert_eq!((tag.as_str(), tag.to_string().as_str()), (text, text)),
        Err(error) => assert_short_message(error),
    }
    let reference = Reference::parse(text);
    assert_eq!(reference, Reference::parse(text), "parsing must be deterministic");
    assert_eq!(reference.is_ok(), is_tag(text) || digest::oracle(text).is_some(), "{text:?} was read as {reference:?}");
    match &reference {
        Ok(Reference::Tag(parsed)) => assert_eq!(Ok(parsed), tag.as_ref()),
        Ok(Reference::Digest(parsed)) => assert_eq!(Ok(parsed), Digest::parse(text).as_ref()),
        Err(error) => assert_short_message(error),
    }
    if let Ok(reference) = reference {
        assert_eq!(reference.to_string(), text, "the text form must be canonical");
    }
}

/// A state machine for `[a-z0-9]+((\.|_|__|-+)[a-z0-9]+)*(\/[a-z0-9]+((\.|_|__|-+)[a-z0-9]+)*)*`, limited to 255
/// characters. Source: OCI distribution-spec, "Pulling manifests".
fn is_name(text: &str) -> bool {
    enum State {
        Begin,
        Alphanumeric,
        Dot,
        Underscore,
        Underscores,
        Dashes,
    }
    let mut state = State::Begin;
    for char in text.chars() {
        state = match (state, char) {
            (_, 'a'..='z' | '0'..='9') => State::Alphanumeric,
            (State::Alphanumeric, '/') => State::Begin,
            (State::Alphanumeric, '.') => State::Dot,
            (State::Alphanumeric, '_') => State::Underscore,
            (State::Underscore, '_') => State::Underscores,
            (State::Alphanumeric | State::Dashes, '-') => State::Dashes,
            _ => return false,
        };
    }
    matches!(state, State::Alphanumeric) && text.chars().count() <= 255
}

/// `[a-zA-Z0-9_][a-zA-Z0-9._-]{0,127}`. Source: OCI distribution-spec, "Pulling manifests".
fn is_tag(text: &str) -> bool {
    const FIRST: &str = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789_";
    let mut chars = text.chars();
    let has_valid_start = chars.next().is_some_and(|char| FIRST.contains(char));
    has_valid_start
        && text.chars().count() <= 128
        && chars.all(|char| FIRST.contains(char) || char == '.' || char == '-')
}
