//! The layout, the policies and the timing of a run.

use std::time::Duration;

use tests::layout::Member;

/// The first `REGIONS` nodes start on the previous release. The others join after the upgrade.
pub(crate) const LAYOUT: [Member; 5] = [
    Member::plain("paris"),
    Member::plain(BUCKET_REGION),
    Member::plain("tokyo"),
    Member::new("paris", "paris-2"),
    Member::new("paris", "paris-3"),
];
pub(crate) const REGIONS: usize = 3;
pub(crate) const BUCKET_REGION: &str = "virginia";
/// The only nodes that restart after the first fifth of a run. The others run long enough to show a leak.
pub(crate) const RESTARTABLE: [usize; 2] = [2, 4];

/// Each has one writer.
pub(crate) const REPOSITORIES: [&str; 3] = ["team/api", "team/web", MIRRORED];
pub(crate) const MIRRORED: &str = "team/public";
/// A repository of the upstream, and its name in the cache.
pub(crate) const UPSTREAM: &str = "base";
pub(crate) const CACHED: &str = "hub/base";

/// Clients abandon a request or an upload after this time. A deletion and its restore therefore fit into the trash
/// period, a push into the grace period, and a manifest's PUT and its pull into the period for untagged manifests.
pub(crate) const STEP_TIMEOUT: Duration = Duration::from_secs(5);
pub(crate) const GC_GRACE: Duration = Duration::from_secs(30);
pub(crate) const UPLOAD_EXPIRY: &str = "1min";
/// The age from which retention may delete a tag that does not start with `v`.
pub(crate) const TAG_LIFETIME: Duration = Duration::from_secs(20);
/// How far the cache may be behind its upstream: its TTL, and a fault that delays the result of a check.
pub(crate) const CACHE_LAG: Duration = Duration::from_secs(30);
pub(crate) const CACHE_FLAGS: &str = "--ttl 2s --size 256KiB --unused 1min";

/// The commands that make stored data stop growing early in a run. The history of a tag stops at 1,000 changes, so the
/// writers use few tags.
pub(crate) fn limit_commands() -> [String; 3] {
    let retention = format!("pushed={}s,matching=v*,untagged=15s", TAG_LIFETIME.as_secs());
    [
        format!("policy set team --trash 30s --retention {retention} --yes"),
        "events --keep-events 10000 --yes".to_owned(),
        "audit --keep-records 10000 --yes".to_owned(),
    ]
}

#[derive(Clone, Copy)]
pub(crate) struct Plan {
    pub(crate) minutes: u64,
    pub(crate) seed: u64,
    pub(crate) reads_per_second: u32,
}

impl Plan {
    pub(crate) fn duration(self) -> Duration {
        Duration::from_secs(60 * self.minutes)
    }

    /// A short run has more than one fault a minute, so that it has time for every kind.
    pub(crate) fn fault_interval(self) -> Duration {
        (self.duration() / 20).min(Duration::from_secs(60))
    }

    pub(crate) fn sample_interval(self) -> Duration {
        self.duration() / 360
    }
}
