//! Keys and row encodings of edge sites.

use domain::site::{SiteId, SiteState};

use super::Error;
use super::identity::named;
use super::read::ReadState;
use super::space::{KeyPart, Space};
use crate::codec::{DecodeError, Field, Reader, Writer, impl_row};
use crate::rows::{Policy, Site, SiteContact, SiteCounts, SiteUse};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SiteCountRow(pub(crate) u32);

impl_row!(SiteCountRow(_));
impl_row!(SiteContact { revision, at_ms, state, applied });
impl_row!(Site { contact, progress_at_ms });
impl_row!(SiteUse { through_ms, prefixes, blocks });

impl Field for SiteState {
    fn write_field(&self, writer: &mut Writer) {
        writer.u8(*self as u8);
    }

    fn read_field(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        SiteState::from_ordinal(reader.u8()?.into()).ok_or(DecodeError("unknown site state"))
    }
}

impl KeyPart for SiteId {
    fn parse(key: &mut &[u8]) -> Result<Self, DecodeError> {
        SiteId::parse(&<String as KeyPart>::parse(key)?).ok_or(DecodeError("site in key is malformed"))
    }
}

pub(crate) fn site_key(site: &SiteId) -> Vec<u8> {
    named(Space::Sites, site.as_str())
}

/// The empty owner has the total.
pub(crate) fn site_count_key(owner: &str) -> Vec<u8> {
    named(Space::SiteCounts, owner)
}

pub(crate) fn site_counts(state: &impl ReadState, owner: &str) -> Result<SiteCounts, Error> {
    let count = |owner: &str| state.row::<SiteCountRow>(&site_count_key(owner)).map(|row| row.map_or(0, |row| row.0));
    Ok(SiteCounts { of_owner: count(owner)?, total: count("")? })
}

/// The keys that order a site's report among the others.
pub(crate) fn use_time_keys(site: &SiteId, row: &SiteUse) -> Vec<Vec<u8>> {
    let rest = [&[0][..], &row.through_ms.to_be_bytes(), site.as_str().as_bytes()].concat();
    row.prefixes.iter().map(|prefix| [named(Space::SiteUseTimes, prefix), rest.clone()].concat()).collect()
}

/// The site that may pull from a repository and has the oldest report, with the cluster time of that.
pub(crate) fn oldest_use_report(state: &impl ReadState, name: &str) -> Result<Option<(u64, SiteId)>, Error> {
    let mut oldest = Vec::new();
    for prefix in Policy::prefixes(name) {
        oldest.extend(state.keys(&named(Space::SiteUseTimes, &format!("{prefix}\0")), None, 1)?);
    }
    Ok(oldest.into_iter().min())
}
