//! The row that marks a prefix as a pull-through cache.

use crate::codec::impl_row;
use crate::rows::EvictionLimits;

/// A prefix that holds only cached content. These prefixes never overlap.
///
/// The row outlives its upstream until a purge ends or something else is written there, so that the upstream can be
/// added again.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct CacheRow {
    pub(crate) upstream: Option<String>,
    pub(crate) is_purging: bool,
    /// A copy of the upstream's limits, because its row can be large.
    pub(crate) limits: EvictionLimits,
    pub(crate) evicted_manifests: u64,
    pub(crate) evicted_bytes: u64,
}

impl_row!(CacheRow { upstream, is_purging, limits, evicted_manifests, evicted_bytes });
