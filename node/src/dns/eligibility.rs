//! Pure functions that select the members included in DNS answers, and compute how long resolvers cache a dropped
//! member.

use std::time::Duration;

/// Why a member is excluded from DNS answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Exclusion {
    NoAddress,
    NotReady,
    Cordoned,
    Leaving,
    Unhealthy(Cause),
}

/// Why a member is unhealthy, according to the latest health check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    Draining,
    Unreachable,
    /// Known only for the local member. Other nodes see [`Cause::NoPulls`].
    InvalidCertificate,
    NoPulls,
    NoPushes,
    ProbeFailed,
    ReportedByOthers,
    /// Like [`Cause::ReportedByOthers`], for a member with siblings.
    ReportedByNodes,
    /// The latest check passed, but the member stays excluded for a while to prevent flapping.
    Recovering,
}

impl Exclusion {
    pub(crate) fn description(self) -> &'static str {
        match self {
            Exclusion::NoAddress => "dns.addresses is not set",
            Exclusion::NotReady => "not ready",
            Exclusion::Cordoned => "cordoned",
            Exclusion::Leaving => "being decommissioned",
            Exclusion::Unhealthy(Cause::Draining) => "shutting down",
            Exclusion::Unhealthy(Cause::Unreachable) => "unhealthy: node unreachable",
            Exclusion::Unhealthy(Cause::InvalidCertificate) => "unhealthy: no valid TLS certificate",
            Exclusion::Unhealthy(Cause::NoPulls) => "unhealthy: not serving pulls",
            Exclusion::Unhealthy(Cause::NoPushes) => "unhealthy: not accepting pushes",
            Exclusion::Unhealthy(Cause::ProbeFailed) => "unhealthy: /healthz probe of its dns.addresses failed",
            Exclusion::Unhealthy(Cause::ReportedByOthers) => "unhealthy: failed the other regions' health checks",
            Exclusion::Unhealthy(Cause::ReportedByNodes) => "unhealthy: failed the other nodes' health checks",
            Exclusion::Unhealthy(Cause::Recovering) => "recovering: waiting for it to stay healthy",
        }
    }
}

/// Selects the members to advertise. Each input is a member's exclusion reason and whether this node sees it serve
/// pulls.
///
/// Healthy members are preferred, then recovering ones, then those that still serve pulls, then all unhealthy ones.
/// Deliberately excluded members are never advertised. A fully partitioned node therefore advertises itself.
pub(super) fn select_advertised(members: &[(Option<Exclusion>, bool)]) -> Vec<bool> {
    let rank = |member: &(Option<Exclusion>, bool)| match member {
        (None, _) => Some(4),
        (Some(Exclusion::Unhealthy(Cause::Recovering)), _) => Some(3),
        (Some(Exclusion::Unhealthy(_)), true) => Some(2),
        (Some(Exclusion::Unhealthy(_)), false) => Some(1),
        (Some(_), _) => None,
    };
    let best = members.iter().filter_map(rank).max();
    members.iter().map(|member| best.is_some() && rank(member) == best).collect()
}

/// How long resolvers may still send clients to a member that was last advertised `ago`. Other name servers need up to
/// `detection_delay` to drop it.
pub(super) fn resolver_cache_time(ttl_s: u32, detection_delay: Duration, ago: Duration) -> Duration {
    (Duration::from_secs(ttl_s.into()) + detection_delay).saturating_sub(ago)
}

#[cfg(test)]
mod tests {
    use super::Exclusion::{Cordoned, Unhealthy};
    use super::*;

    #[test]
    fn falls_back_to_least_unhealthy_members() {
        let (healthy, pull_only, dead, cordoned) = (
            (None, true),
            (Some(Unhealthy(Cause::NoPushes)), true),
            (Some(Unhealthy(Cause::Unreachable)), false),
            (Some(Cordoned), true),
        );
        assert_eq!(select_advertised(&[healthy, pull_only, dead]), [true, false, false]);
        assert_eq!(
            select_advertised(&[pull_only, pull_only, pull_only]),
            [true; 3],
            "no quorum, or all disks are full"
        );
        assert_eq!(select_advertised(&[pull_only, dead, dead]), [true, false, false], "this node is partitioned");
        assert_eq!(select_advertised(&[cordoned, dead, pull_only]), [false, false, true]);
        assert_eq!(select_advertised(&[cordoned, dead, dead]), [false, true, true]);
    }

    #[test]
    fn resolver_cache_time_counts_down() {
        let left = |ago_s| resolver_cache_time(30, Duration::from_secs(3), Duration::from_secs(ago_s)).as_secs();
        assert_eq!([0, 20, 600].map(left), [33, 13, 0]);
    }
}
