//! Reads where the settings of a policy come from, and data residency.

use std::collections::BTreeSet;

use domain::{RegionId, RepositoryName, Tag};

use super::{Error, View};
use crate::apply::immutability::is_tag_protected;
use crate::rows::{OwnSettings, Placement};
use crate::table::read::ReadState;
use crate::table::remote::FlagRow;
use crate::table::space::{self, Space};

impl View {
    /// True for an immutable tag, and for the signature tag of an immutable image.
    pub fn is_tag_protected(&self, repository: &RepositoryName, tag: &Tag) -> Result<bool, Error> {
        Ok(is_tag_protected(&self.rows, repository, tag)?)
    }

    /// A prefix without a policy has no settings of its own.
    pub fn own_settings(&self, prefix: &str) -> Result<OwnSettings, Error> {
        Ok(self.rows.own_settings(prefix)?)
    }

    /// Returns the prefix that sets the residency of `name`, and whether it is strict.
    pub fn residency(&self, name: &str) -> Result<(String, bool), Error> {
        let (prefix, FlagRow(is_strict)) = self.rows.effective(name, space::residency)?;
        Ok((prefix, is_strict))
    }

    /// Returns the prefixes that set a residency, sorted.
    pub fn residency_policies(&self) -> Result<Vec<(String, bool)>, Error> {
        let rows = self.rows.all(Space::Residencies)?;
        Ok(rows.into_iter().map(|(prefix, FlagRow(is_strict))| (prefix, is_strict)).collect())
    }

    /// Returns the only regions that may handle the blobs of `name`, or `None` if all may.
    pub fn resident_regions(&self, name: &str) -> Result<Option<BTreeSet<RegionId>>, Error> {
        if !self.residency(name)?.1 {
            return Ok(None);
        }
        Ok(match self.rows.effective_placement(name)?.1 {
            Placement::Everywhere => None,
            Placement::Regions(regions) => Some(regions),
        })
    }
}
