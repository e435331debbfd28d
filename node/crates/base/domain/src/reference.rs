//! Manifest references in request URLs.

use crate::{Digest, Tag, digest, tag};

/// A tag or a digest.
#[derive(Clone, Debug, PartialEq, Eq, Hash, derive_more::Display)]
pub enum Reference {
    Tag(Tag),
    Digest(Digest),
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Digest(#[from] digest::Error),
    #[error(transparent)]
    Tag(#[from] tag::Error),
}

impl Reference {
    /// Parses `text` as a digest if it contains a colon, and otherwise as a tag.
    pub fn parse(text: &str) -> Result<Self, Error> {
        if text.contains(':') {
            Ok(Reference::Digest(Digest::parse(text)?))
        } else {
            Ok(Reference::Tag(Tag::parse(text)?))
        }
    }
}

/// The tag `sha256-<hex>`. The specification truncates the digest, so a SHA-512 subject also gets 64 hex digits.
pub fn referrers_tag(subject: &Digest) -> Tag {
    Tag::parse(&format!("{}-{:.64}", subject.algorithm().name(), subject.hex()))
        .expect("a short tag of valid characters")
}

/// True if the tag has the form of a [`referrers_tag`].
pub fn is_referrers_tag(tag: &Tag) -> bool {
    let hex = tag.as_str().strip_prefix("sha256-").or_else(|| tag.as_str().strip_prefix("sha512-"));
    hex.is_some_and(|hex| Digest::parse(&format!("sha256:{hex}")).is_ok())
}

/// `REPOSITORY:TAG` or `REPOSITORY@DIGEST`. Without a reference, only the repository.
pub fn image_name(repository: &str, reference: &str) -> String {
    match reference {
        "" => repository.to_owned(),
        digest if digest.contains(':') => format!("{repository}@{digest}"),
        tag => format!("{repository}:{tag}"),
    }
}
