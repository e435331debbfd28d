//! Words that operators write, or what to write instead.

use domain::{Durability, RegionId, RegionName, RepositoryName, Tag};
use tonic::{Code, Status};

use super::refusal::{from_state, refuse};
use crate::phase::Rooms;

pub(super) fn parse_durability(text: &str) -> Result<Durability, Status> {
    Durability::parse(text).map_err(|error| {
        refuse(Code::InvalidArgument, error.to_string(), "see docs/consistency.md for what each one survives")
    })
}

pub(super) fn parse_repository(text: &str) -> Result<RepositoryName, Status> {
    RepositoryName::parse(text).map_err(|error| {
        refuse(Code::InvalidArgument, error.to_string(), "write the repository's name without the registry's address")
    })
}

pub(super) fn parse_tag(text: &str) -> Result<Tag, Status> {
    Tag::parse(text).map_err(|error| refuse(Code::InvalidArgument, error.to_string(), "write the tag alone"))
}

/// A region that there is.
pub(super) fn region_named(rooms: &Rooms, name: &str) -> Result<RegionId, Status> {
    let parsed = RegionName::parse(name).map_err(|error| refuse(Code::InvalidArgument, error.to_string(), ""))?;
    let found =
        rooms.metadata.local().and_then(|view| view.region_named(&parsed)).map_err(|error| from_state(&error))?;
    found.map(|region| region.id).ok_or_else(|| {
        let next = "run `cluster-cli regions` to see which there are";
        refuse(Code::InvalidArgument, format!("there is no region `{name}` in this cluster"), next)
    })
}
