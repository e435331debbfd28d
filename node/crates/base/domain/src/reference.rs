//! Manifest references in request URLs.

use serde::Deserialize;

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

/// True for an index that lists the referrers of an image, for clients that do not use the referrers API. Its entries
/// may have been deleted since. `tags` are those of the index; a newer list leaves it without any.
pub fn is_referrers_list(body: &[u8], digest: &Digest, tags: &[Tag]) -> bool {
    #[derive(Deserialize)]
    struct Platform {
        os: Option<String>,
    }
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Entry {
        platform: Option<Platform>,
        artifact_type: Option<String>,
    }
    #[derive(Deserialize)]
    struct Index {
        manifests: Vec<Entry>,
    }
    let is_listed = |entry: &Entry| {
        let os = entry.platform.as_ref().and_then(|platform| platform.os.as_deref());
        os.is_none_or(|os| os == "unknown") && (entry.artifact_type.is_some() || !tags.is_empty())
    };
    tags.iter().all(|tag| is_referrers_tag(tag) && *tag != referrers_tag(digest))
        && serde_json::from_slice::<Index>(body).is_ok_and(|index| index.manifests.iter().all(is_listed))
}
