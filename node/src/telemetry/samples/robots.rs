//! Expiry times, for a bounded number of robots.

use state::rows::Principal;

use super::{Value, labelled};
use crate::telemetry::names::{self, Metric};

/// The robots whose expiry is nearest to now are exported, so those that expired long ago hide no other.
const ROBOTS_MAX: usize = 100;

pub(super) fn samples(principals: &[&Principal], cluster_ms: u64, wall_ms: u64) -> [(Metric, Value); 2] {
    let robots = principals.iter().filter(|principal| !principal.is_user());
    let expiring = robots.clone().filter_map(|robot| Some((robot.name.as_str(), robot.expires_ms?))).collect();
    [
        (names::ROBOTS, robots.count().into()),
        (names::ROBOT_EXPIRY, labelled("robot", nearest_expiries(expiring, cluster_ms, wall_ms))),
    ]
}

/// Converts from cluster time, which is not a Unix time, to Unix seconds.
fn nearest_expiries(mut robots: Vec<(&str, u64)>, cluster_ms: u64, wall_ms: u64) -> Vec<(&str, u64)> {
    robots.sort_by_key(|(_, expires_ms)| expires_ms.abs_diff(cluster_ms));
    let to_unix = |expires_ms| wall_ms.saturating_add(expires_ms).saturating_sub(cluster_ms) / 1_000;
    robots.into_iter().take(ROBOTS_MAX).map(|(name, expires_ms)| (name, to_unix(expires_ms))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_expired_robots_do_not_hide_the_next_expiry() {
        let mut robots = vec![("old", 1_000); 500];
        robots.push(("next", 55_000));
        let exported = nearest_expiries(robots, 50_000, 900_000);
        assert_eq!((exported.len(), exported[0], exported[1]), (100, ("next", 905), ("old", 851)));
    }
}
