//! Keys and row encodings of pull statistics.

use domain::{Digest, MemberId, RepositoryName};

use super::space::{KeyBuilder, Space};
use crate::codec::impl_row;
use crate::rows::{Pulls, RegionPulls, RepositoryPulls};

impl_row!(Pulls { count, checks, last_pull_ms, last_check_ms });
impl_row!(RegionPulls(_));
impl_row!(RepositoryPulls { regions, days });

/// What a member has reported so far.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ReporterRow {
    pub(crate) is_off: bool,
    /// Recent sessions and the last sequence number of each, oldest first.
    pub(crate) sessions: Vec<(u64, u64)>,
}

impl_row!(ReporterRow { is_off, sessions });

pub(crate) fn image_key(repository: &RepositoryName, digest: &Digest) -> Vec<u8> {
    KeyBuilder::new(Space::ImagePulls).repository(repository).digest(digest).build()
}

pub(crate) fn repository_key(repository: &RepositoryName) -> Vec<u8> {
    KeyBuilder::new(Space::RepositoryPulls).repository(repository).build()
}

pub(crate) fn reporter_key(member: MemberId) -> Vec<u8> {
    KeyBuilder::new(Space::PullReporters).member(member).build()
}
