//! Reads the DNS zone.

use domain::{MemberId, Network, RegionId};

use super::{Error, View};
use crate::rows::{DnsKey, DnsMember, DnsZone};
use crate::table::dns::{FormerNamesRow, KeysRow, NetworkRow, TxtRow};
use crate::table::read::ReadState;
use crate::table::space::{self, Space};

impl View {
    /// Returns the zone, or `None` if DNS is not configured.
    pub fn dns_zone(&self) -> Result<Option<DnsZone>, Error> {
        Ok(self.rows.row(&space::root(Space::DnsZone))?)
    }

    /// Returns every name that is served, in lower case: the zone's name, and then its former names, oldest first.
    pub fn dns_names(&self) -> Result<Vec<String>, Error> {
        let FormerNamesRow(former) = self.rows.row(&space::root(Space::DnsFormerNames))?.unwrap_or_default();
        Ok(self.dns_zone()?.map(|zone| zone.settings.name.to_ascii_lowercase()).into_iter().chain(former).collect())
    }

    /// Returns the DNSSEC keys, oldest first.
    pub fn dns_keys(&self) -> Result<Vec<DnsKey>, Error> {
        Ok(self.rows.row::<KeysRow>(&space::root(Space::DnsKeys))?.unwrap_or_default().0)
    }

    /// Returns a member's public addresses.
    pub fn dns_member(&self, member: MemberId) -> Result<DnsMember, Error> {
        Ok(self.rows.row(&space::dns_member(member))?.unwrap_or_default())
    }

    /// Returns the networks that are mapped to a region, in address order.
    pub fn dns_networks(&self) -> Result<Vec<(Network, RegionId)>, Error> {
        let rows = self.rows.all(Space::DnsNetworks)?;
        Ok(rows.into_iter().map(|(network, NetworkRow(region))| (network, region)).collect())
    }

    /// Returns the TXT records by name. Names are relative to the zone.
    pub fn dns_txt_records(&self) -> Result<Vec<(String, Vec<String>)>, Error> {
        Ok(self.rows.all(Space::DnsTxtRecords)?.into_iter().map(|(name, TxtRow(records))| (name, records)).collect())
    }
}
