//! Parses the arguments of admin requests, and attaches a hint to each error.

use domain::{Durability, RegionId, RegionName, RepositoryName, Tag};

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
