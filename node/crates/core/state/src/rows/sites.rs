//! Edge sites that follow the event feed (format level 14 and later).

use domain::Revision;
use domain::event::{Kind, Position};
use domain::site::SiteState;

/// The events that sites follow. They are recorded while there is a site. Part of format level 14.
pub const SITE_KINDS: &[Kind] = &[
    Kind::ManifestPushed,
    Kind::ManifestDeleted,
    Kind::TagMoved,
    Kind::TagDeleted,
    Kind::RepositoryDeleted,
    Kind::RepositoryImported,
    Kind::ClusterRecovered,
];

/// One poll of a site.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SiteContact {
    /// The revision of the node that was polled. It orders the polls at different nodes, whose clocks may differ.
    pub revision: Revision,
    /// That node's Unix time.
    pub at_ms: u64,
    pub state: SiteState,
    /// The site has applied every event up to here. `None` until it has completed a full pass.
    pub applied: Option<Position>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Site {
    /// The latest poll.
    pub contact: SiteContact,
    /// The Unix time of the latest poll at which the site was new, had advanced, or had applied every event.
    pub progress_at_ms: u64,
}

/// The numbers of sites that count against the limits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SiteCounts {
    pub of_owner: u32,
    pub total: u32,
}

impl SiteCounts {
    /// Changing a limit needs a new format level.
    pub const MAX: SiteCounts = SiteCounts { of_owner: 5_000, total: 50_000 };

    pub fn admits_another(self) -> bool {
        self.of_owner < SiteCounts::MAX.of_owner && self.total < SiteCounts::MAX.total
    }
}

/// A site's last report of the images that its clients have used (format level 20 and later).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SiteUse {
    /// The cluster time of the report. Later uses are unknown, so images under `prefixes` do not age beyond it.
    pub through_ms: u64,
    /// Where the site may pull.
    pub prefixes: Vec<String>,
    /// The site has the blocks as of this revision.
    pub blocks: Revision,
}

impl SiteUse {
    pub const PREFIXES_MAX: usize = 400;
}
