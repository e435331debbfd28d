//! Which regions are named, and for how long clients still come to one that no longer is. Plain functions.

use std::time::Duration;

/// Why nobody is sent to a region.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Obstacle {
    NoAddress,
    NotReady,
    Cordoned,
    Leaving,
    Unwell,
}

impl Obstacle {
    /// For operators.
    pub(crate) fn words(self) -> &'static str {
        match self {
            Obstacle::NoAddress => "its node names no address in dns.addresses",
            Obstacle::NotReady => "it is not ready",
            Obstacle::Cordoned => "it is cordoned",
            Obstacle::Leaving => "it leaves",
            Obstacle::Unwell => "it takes no pushes, has no valid certificate, or is not reached",
        }
    }
}

/// Which regions are named, of each what is in its way and whether this node sees that it serves pulls.
///
/// Those that are well. If none is, all that nobody took out on purpose, without those that are seen to be of no use while
/// others are: so a node that hears nobody names itself.
pub(super) fn named(regions: &[(Option<Obstacle>, bool)]) -> Vec<bool> {
    let rank = |region: &(Option<Obstacle>, bool)| match region {
        (None, _) => Some(3),
        (Some(Obstacle::Unwell), true) => Some(2),
        (Some(Obstacle::Unwell), false) => Some(1),
        (Some(_), _) => None,
    };
    let best = regions.iter().filter_map(rank).max();
    regions.iter().map(|region| best.is_some() && rank(region) == best).collect()
}

/// For how long resolvers may still send clients to a region that was last named `ago`. Other name servers need up to `notice`
/// to leave it out.
pub(super) fn remembered(ttl_s: u32, notice: Duration, ago: Duration) -> Duration {
    (Duration::from_secs(ttl_s.into()) + notice).saturating_sub(ago)
}

#[cfg(test)]
mod tests {
    use super::Obstacle::{Cordoned, Unwell};
    use super::*;

    #[test]
    fn where_none_is_well_all_are_named_but_those_that_are_seen_to_be_of_no_use() {
        let (well, pulls, dead, cordoned) =
            ((None, true), (Some(Unwell), true), (Some(Unwell), false), (Some(Cordoned), true));
        assert_eq!(named(&[well, pulls, dead]), [true, false, false]);
        assert_eq!(named(&[pulls, pulls, pulls]), [true; 3], "no quorum, or no room anywhere");
        assert_eq!(named(&[pulls, dead, dead]), [true, false, false], "it hears nobody");
        assert_eq!(named(&[cordoned, dead, pulls]), [false, false, true]);
        assert_eq!(named(&[cordoned, dead, dead]), [false, true, true]);
    }

    #[test]
    fn a_region_that_was_cordoned_in_time_is_forgotten() {
        let left = |ago_s| remembered(30, Duration::from_secs(3), Duration::from_secs(ago_s)).as_secs();
        assert_eq!([0, 20, 600].map(left), [33, 13, 0]);
    }
}
