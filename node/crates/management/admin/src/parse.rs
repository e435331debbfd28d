//! Parses the arguments of admin requests, and attaches a hint to each error.

use domain::{Digest, Durability, Reference, RegionId, RegionName, RepositoryName, Tag};
use state::{View, view};

use crate::error::REGIONS_HINT;
use crate::{Error, Services};

pub fn parse_durability(text: &str) -> Result<Durability, Error> {
    Durability::parse(text)
        .map_err(|error| Error::invalid(error, "see docs/operating/replication.md for the durability levels"))
}

pub fn parse_repository(text: &str) -> Result<RepositoryName, Error> {
    RepositoryName::parse(text)
        .map_err(|error| Error::invalid(error, "use the repository name without the registry address"))
}

pub fn parse_tag(text: &str) -> Result<Tag, Error> {
    Tag::parse(text).map_err(|error| Error::invalid(error, "use the tag without the repository name"))
}

/// Looks up a region by name.
pub fn resolve_region(services: &Services, name: &str) -> Result<RegionId, Error> {
    let parsed = RegionName::parse(name).map_err(|error| Error::invalid(error, REGIONS_HINT))?;
    let found = services.metadata.local_view().and_then(|view| view.region_by_name(&parsed))?;
    found.map(|region| region.id).ok_or_else(|| Error::unknown_region(name))
}

pub(crate) fn parse_reference(text: &str) -> Result<Reference, Error> {
    Reference::parse(text).map_err(|error| Error::invalid(error, "use a tag or a digest"))
}

/// A prefix is a repository name, or empty for all repositories.
pub(crate) fn check_prefix(text: &str) -> Result<(), Error> {
    if text.is_empty() { Ok(()) } else { parse_repository(text).map(drop) }
}

/// Like [`resolve_reference`], but fails if the repository is missing, and with `hint` if the image is.
pub(crate) fn require_image(
    view: &View,
    name: &RepositoryName,
    image: &Reference,
    hint: &str,
) -> Result<Digest, Error> {
    view.repository(name)?.ok_or_else(|| Error::unknown_repository(name))?;
    resolve_reference(view, name, image)?.ok_or_else(|| Error::unknown_image(name, image, hint))
}

/// The digest of the stored manifest that `reference` names.
pub(crate) fn resolve_reference(
    view: &View,
    name: &RepositoryName,
    reference: &Reference,
) -> Result<Option<Digest>, view::Error> {
    Ok(match reference {
        Reference::Tag(tag) => view.tag(name, tag)?.map(|row| row.digest),
        Reference::Digest(digest) => view.manifest(name, digest)?.map(|_| *digest),
    })
}
