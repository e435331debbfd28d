//! Reads edge sites.

use domain::site::SiteId;

use super::{Error, View};
use crate::rows::{Site, SiteCounts, SiteUse};
use crate::table::identity::named;
use crate::table::read::ReadState;
use crate::table::sites::{site_counts, site_key};
use crate::table::space::Space;

impl View {
    /// Returns all sites, sorted by id.
    pub fn sites(&self) -> Result<Vec<(SiteId, Site)>, Error> {
        Ok(self.rows.all(Space::Sites)?)
    }

    pub fn site(&self, site: &SiteId) -> Result<Option<Site>, Error> {
        Ok(self.rows.row(&site_key(site))?)
    }

    /// `None` for a site whose release reports no uses.
    pub fn site_use(&self, site: &SiteId) -> Result<Option<SiteUse>, Error> {
        Ok(self.rows.row(&named(Space::SiteUses, site.as_str()))?)
    }

    /// `owner` is a [`SiteId::owner`].
    pub fn site_counts(&self, owner: &str) -> Result<SiteCounts, Error> {
        Ok(site_counts(&self.rows, owner)?)
    }
}
