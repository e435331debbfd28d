//! Latency-based routing: records round-trip times (RTTs) to client networks and decides when they override GeoIP.
//!
//! A region only has RTTs for networks whose clients or resolvers have contacted it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use domain::{Network, RegionId};

use crate::prefix_map::{AddressRange, Origin, PrefixMap};
use crate::ranking::rank_regions;
use crate::zone::Region;

/// Clients are grouped by the longest prefix that is routed independently on the internet.
const IPV4_PREFIX_LEN: u8 = 24;
const IPV6_PREFIX_LEN: u8 = 48;
/// Maximum number of networks that a member tracks per period. Additional networks are ignored until the next period.
pub(crate) const NETWORKS_MAX: usize = 10_000;
/// A sample is used during the period in which it was taken and the following one.
const PERIOD_MS: u64 = 12 * 3_600_000;
/// With few networks, a period lasts this many times as long, because each new start costs some wrong answers.
const QUIET_PERIODS: u64 = 6;
pub(crate) const SAMPLE_AGE_MAX_MS: u64 = 2 * QUIET_PERIODS * PERIOD_MS;
/// A region counts as slower if its RTT exceeds the best RTT by more than 25% plus this margin.
pub(crate) const MARGIN_MS: u32 = 5;

/// The minimum RTT in milliseconds from one member or region to each network.
pub type RttByNetwork = BTreeMap<Network, u32>;
/// The RTT in milliseconds from one network to each region that has measured it.
pub(crate) type Samples = BTreeMap<RegionId, u32>;

/// One member's recent RTTs. Only the minimum is kept, because it is stable and queueing can only add delay.
#[derive(Debug, Default)]
pub struct RttTracker {
    period: u64,
    current: RttByNetwork,
    previous: RttByNetwork,
}

/// The network under which a client's RTT is recorded.
pub fn rtt_network(client: IpAddr) -> Network {
    let client = client.to_canonical();
    Network::containing(client, if client.is_ipv4() { IPV4_PREFIX_LEN } else { IPV6_PREFIX_LEN })
        .expect("the prefix length is valid for the address family")
}

fn record_min(rtts: &mut RttByNetwork, network: Network, rtt_ms: u32) {
    rtts.entry(network).and_modify(|min_ms| *min_ms = rtt_ms.min(*min_ms)).or_insert(rtt_ms);
}

/// The minimum RTT per network over several tables. Each member sees only some of its region's clients.
pub fn merge_rtts<'a>(tables: impl IntoIterator<Item = &'a RttByNetwork>) -> RttByNetwork {
    let mut merged = RttByNetwork::new();
    for (network, rtt_ms) in tables.into_iter().flatten() {
        record_min(&mut merged, *network, *rtt_ms);
    }
    merged
}

impl RttTracker {
    /// Records `(client, RTT in ms)` samples and expires old ones. `now_ms` must come from a monotonic clock.
    pub fn record(&mut self, samples: &[(IpAddr, u32)], now_ms: u64) {
        let period = now_ms / PERIOD_MS;
        for next in (self.period + 1..=period).take(2 * QUIET_PERIODS as usize) {
            if next % QUIET_PERIODS == 0 || self.current.len().max(self.previous.len()) > NETWORKS_MAX / 10 {
                self.previous = std::mem::take(&mut self.current);
            }
        }
        self.period = period;
        for (client, rtt_ms) in samples {
            let network = rtt_network(*client);
            if self.current.len() < NETWORKS_MAX || self.current.contains_key(&network) {
                record_min(&mut self.current, network, *rtt_ms);
            }
        }
    }

    /// The minimum RTT per network over the current and previous periods.
    pub fn min_rtts(&self) -> RttByNetwork {
        merge_rtts([&self.previous, &self.current])
    }
}

pub(crate) fn samples_of(measured: &BTreeMap<RegionId, RttByNetwork>, network: Network) -> Samples {
    measured.iter().filter_map(|(region, rtts)| Some((*region, *rtts.get(&network)?))).collect()
}

/// The lowest and highest RTT to `region` that the samples allow. A network that is 5 ms from one region is 75 to 85 ms
/// from a region 80 ms further on.
pub(crate) fn bounds(samples: &Samples, regions: &[&Region], region: &Region) -> Option<(u32, u32)> {
    let through = |other: &&Region| Some((other.round_trip_ms(region)?, *samples.get(&other.id)?));
    let all = regions.iter().filter_map(through).map(|(leg, ms)| (leg.abs_diff(ms), leg.saturating_add(ms)));
    let sample = samples.get(&region.id).map(|ms| (*ms, *ms));
    sample.or_else(|| all.reduce(|one, other| (one.0.max(other.0), one.1.min(other.1))))
}

/// The fastest measured region, if `default` is certainly slower or, without a default, if any region may be. Bounds
/// can rule a region out, but only a sample can choose one.
pub(crate) fn faster_region(samples: &Samples, regions: &[&Region], default: Option<RegionId>) -> Option<RegionId> {
    let measured = || regions.iter().filter_map(|region| Some((region.id, *samples.get(&region.id)?)));
    let best = measured().map(|(_, rtt_ms)| rtt_ms).min()?;
    let is_slower = |rtt_ms: u32| rtt_ms > best.saturating_add(best / 4).saturating_add(MARGIN_MS);
    let rivals = regions.iter().filter(|region| default.is_none_or(|id| id == region.id));
    let mut rivals = rivals.filter_map(|region| bounds(samples, regions, region));
    rivals.find(|(lowest, highest)| is_slower(if default.is_some() { *lowest } else { *highest }))?;
    // Among similarly fast regions the lowest id wins, so that jitter does not move clients.
    measured().filter(|(_, rtt_ms)| !is_slower(*rtt_ms)).map(|(id, _)| id).min()
}

/// Maps networks to a region that is clearly faster than their default, which is the region nearest to their country.
pub fn latency_overrides(
    measured: &BTreeMap<RegionId, RttByNetwork>,
    regions: &[Region],
    countries: &PrefixMap,
) -> PrefixMap {
    let owned: Vec<Region> = regions.iter().filter(|region| !region.addresses.is_empty()).cloned().collect();
    let serving: Vec<&Region> = owned.iter().collect();
    let default_for = |origin: &Origin| match (origin, serving.iter().find(|region| region.location.is_some())) {
        (Origin::Country(_), Some(any)) => Some(rank_regions(*origin, &owned, any.id)[0].id),
        _ => None,
    };
    let defaults_by_origin: Vec<_> = countries.origins().iter().map(default_for).collect();
    let override_for = |network: &Network| {
        let default = defaults_by_origin[usize::from(countries.lookup(network.parts().0).origin_index)];
        let region = faster_region(&samples_of(measured, *network), &serving, default)?;
        Some(AddressRange::from_network(*network, Origin::Measured(region)))
    };
    let networks: BTreeSet<&Network> = measured.values().flat_map(|rtts| rtts.keys()).collect();
    PrefixMap::new(&networks.into_iter().filter_map(override_for).collect::<Vec<_>>())
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use domain::network::address_bits;
    use domain::{Coordinates, RegionName};

    use super::*;

    const CLIENT: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 7));

    #[test]
    fn keeps_minimum_rtt_for_two_periods() {
        let mut tracker = RttTracker::default();
        let mut rtts_after = |samples: &[(IpAddr, u32)], period| {
            tracker.record(samples, period * PERIOD_MS);
            tracker.min_rtts().into_values().collect::<Vec<_>>()
        };
        assert_eq!(rtts_after(&[(CLIENT, 30), ("::ffff:192.0.2.99".parse().unwrap(), 20), (CLIENT, 40)], 0), [20]);
        assert_eq!(rtts_after(&[(CLIENT, 50)], 2 * QUIET_PERIODS - 1), [20]);
        assert_eq!(rtts_after(&[(CLIENT, 60)], 2 * QUIET_PERIODS), [50]);
        assert!(rtts_after(&[], 4 * QUIET_PERIODS).is_empty());
        let many_networks: Vec<_> = (0..20_000).map(|network| (Ipv4Addr::from_bits(network << 8).into(), 1)).collect();
        assert_eq!(rtts_after(&many_networks, 4 * QUIET_PERIODS).len(), NETWORKS_MAX);
        assert!(rtts_after(&[], 4 * QUIET_PERIODS + 2).is_empty(), "a busy member makes space sooner");
    }

    #[test]
    fn region_has_the_shortest_rtt_that_any_member_measured() {
        let shared = rtt_network(CLIENT);
        let other = rtt_network(Ipv4Addr::new(198, 51, 100, 7).into());
        let members = [RttByNetwork::from([(shared, 20)]), RttByNetwork::from([(shared, 30), (other, 90)])];
        assert_eq!(merge_rtts(&members), RttByNetwork::from([(shared, 20), (other, 90)]));
    }

    /// Returns the override for a client with these RTTs to regions 1 to 3, each 100 ms from the next. The
    /// client's country, if any, is nearest to region 1.
    fn route(rtts: [Option<u32>; 3], has_country: bool) -> Origin {
        let location = |id: u32| Coordinates { latitude_micros: 0, longitude_micros: id.cast_signed() * 30_000_000 };
        let regions = [1, 2, 3].map(|id| Region {
            location: Some(location(id)),
            addresses: vec![CLIENT],
            round_trips_ms: [1, 2, 3].map(|other| (RegionId(other), id.abs_diff(other) * 100)).into(),
            ..Region::new(RegionId(id), RegionName::parse("region").unwrap())
        });
        let country =
            has_country.then(|| AddressRange::from_network(rtt_network(CLIENT), Origin::Country(location(1))));
        let rtts =
            rtts.map(|rtt_ms| rtt_ms.map(|rtt_ms| (rtt_network(CLIENT), rtt_ms)).into_iter().collect::<RttByNetwork>());
        let overrides =
            latency_overrides(&(1..).map(RegionId).zip(rtts).collect(), &regions, &PrefixMap::new(country.as_slice()));
        overrides.origins()[usize::from(overrides.lookup(address_bits(CLIENT)).origin_index)]
    }

    #[test]
    fn clearly_faster_region_overrides_default() {
        let measured = |id| Origin::Measured(RegionId(id));
        assert_eq!(route([Some(80), None, Some(20)], true), measured(3));
        assert_eq!(route([Some(30), None, Some(20)], true), Origin::Unknown, "the difference is within the margin");
        assert_eq!(route([None, Some(180), None], true), Origin::Unknown, "the country's region may be nearer");
        assert_eq!(route([None, None, Some(20)], true), measured(3), "the country's region cannot be nearer");
        assert_eq!(route([None, None, Some(20)], false), measured(3), "no other region can be nearer");
        assert_eq!(route([Some(20), Some(90), Some(80)], false), measured(1));
        assert_eq!([19, 21].map(|rtt_ms| route([Some(80), Some(20), Some(rtt_ms)], false)), [measured(2); 2]);
    }

    #[test]
    fn region_without_a_sample_never_beats_one_with_a_sample() {
        for rtts in [[None, Some(90), None], [None, Some(105), Some(205)]] {
            assert_eq!(route(rtts, false), Origin::Measured(RegionId(2)), "{rtts:?}");
        }
    }
}
