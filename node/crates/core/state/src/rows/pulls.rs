//! Pull statistics of images and repositories.

use domain::RegionId;

const DAY_MS: u64 = 86_400_000;
/// Number of daily counts per repository. Changing it needs a new format level.
const DAYS_MAX: usize = 30;

/// How often and when clients requested a manifest. Times are Unix milliseconds, or 0 for never.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Pulls {
    /// GET requests that were answered with the manifest.
    pub count: u64,
    /// HEAD requests and 304 responses. A client that has the image cached sends nothing else.
    pub checks: u64,
    pub last_pull_ms: u64,
    pub last_check_ms: u64,
}

impl Pulls {
    /// The time of the last pull or check.
    pub fn last_used_ms(self) -> u64 {
        self.last_pull_ms.max(self.last_check_ms)
    }

    /// Adds the counts and keeps the later times.
    pub fn merge(&mut self, other: Pulls) {
        self.count = self.count.saturating_add(other.count);
        self.checks = self.checks.saturating_add(other.checks);
        self.last_pull_ms = self.last_pull_ms.max(other.last_pull_ms);
        self.last_check_ms = self.last_check_ms.max(other.last_check_ms);
    }
}

/// Pulls by the region that served them, sorted by region. Includes regions that have since been removed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RegionPulls(pub Vec<(RegionId, Pulls)>);

impl RegionPulls {
    pub fn total(&self) -> Pulls {
        let mut total = Pulls::default();
        self.0.iter().for_each(|(_, pulls)| total.merge(*pulls));
        total
    }

    pub fn of(&self, region: RegionId) -> Pulls {
        find(&self.0, &region)
    }

    pub(crate) fn record(&mut self, region: RegionId, pulls: Pulls) {
        find_or_insert(&mut self.0, region).merge(pulls);
    }
}

/// The pulls of all manifests in a repository, including those that have since been deleted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RepositoryPulls {
    pub regions: RegionPulls,
    /// Days since 1970 and their pull counts, oldest first. Days without pulls are omitted.
    pub(crate) days: Vec<(u64, u64)>,
}

impl RepositoryPulls {
    pub fn total(&self) -> Pulls {
        self.regions.total()
    }

    /// The pull counts of the 30 UTC days that end with the day of `now_ms`, oldest first.
    pub fn daily(&self, now_ms: u64) -> Vec<u64> {
        let count = |age| (now_ms / DAY_MS).checked_sub(age).map_or(0, |day| find(&self.days, &day));
        (0..DAYS_MAX as u64).rev().map(count).collect()
    }

    pub(crate) fn record(&mut self, region: RegionId, pulls: Pulls) {
        self.regions.record(region, pulls);
        if pulls.count > 0 {
            let count = find_or_insert(&mut self.days, pulls.last_pull_ms / DAY_MS);
            *count = count.saturating_add(pulls.count);
        }
        // Trim by number rather than age, so that one node with a wrong clock cannot erase the history.
        if self.days.len() > DAYS_MAX {
            self.days.remove(0);
        }
    }
}

fn find<K: Ord, V: Copy + Default>(sorted: &[(K, V)], key: &K) -> V {
    sorted.binary_search_by(|(other, _)| other.cmp(key)).map(|index| sorted[index].1).unwrap_or_default()
}

fn find_or_insert<K: Ord, V: Default>(sorted: &mut Vec<(K, V)>, key: K) -> &mut V {
    let index = sorted.binary_search_by(|(other, _)| other.cmp(&key)).unwrap_or_else(|index| {
        sorted.insert(index, (key, V::default()));
        index
    });
    &mut sorted[index].1
}
