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
