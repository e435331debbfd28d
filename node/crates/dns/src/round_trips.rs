//! Round-trip times between networks of clients and regions, and where they say better than the other rules.
//!
//! Nobody is sent anywhere in order to be measured, so a network is known only to regions that its clients came to.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use domain::{Network, RegionId};

use crate::atlas::{Atlas, Block, Origin};
use crate::choice::{self, Candidate};
use crate::zone::Region;

/// The smallest networks that are routed by themselves. Unit: bits.
const IPV4_BITS: u8 = 24;
const IPV6_BITS: u8 = 48;
/// Networks that a region notes in one period; further ones wait for the next.
const NETWORKS_MAX: usize = 10_000;
/// A time counts in its own period and in the next. Unit: milliseconds.
const PERIOD_MS: u64 = 12 * 3_600_000;
/// A region is slower than another when it takes a quarter more, and this much. Unit: milliseconds.
const MARGIN_MS: u32 = 5;

/// The shortest round trip from one region to each network. Unit: milliseconds.
pub type Times = BTreeMap<Network, u32>;

/// What one region measured lately. The minimum counts: queues only add to the time of a path, and it does not jitter.
#[derive(Debug, Default)]
pub struct RoundTrips {
    period: u64,
    current: Times,
    previous: Times,
}

/// The network that a client is measured as.
pub fn measured_as(client: IpAddr) -> Network {
    let client = client.to_canonical();
    Network::around(client, if client.is_ipv4() { IPV4_BITS } else { IPV6_BITS }).expect("shorter than an address")
}

fn lower(times: &mut Times, network: Network, ms: u32) {
    times.entry(network).and_modify(|known| *known = ms.min(*known)).or_insert(ms);
}

impl RoundTrips {
    /// Notes clients with their times, and forgets what is old. `now_ms` is of a clock that never goes back.
    pub fn note(&mut self, clients: &[(IpAddr, u32)], now_ms: u64) {
        let period = now_ms / PERIOD_MS;
        for _ in (self.period..period).take(2) {
            self.previous = std::mem::take(&mut self.current);
        }
        self.period = period;
        for (client, ms) in clients {
            let network = measured_as(*client);
            if self.current.len() < NETWORKS_MAX || self.current.contains_key(&network) {
                lower(&mut self.current, network, *ms);
            }
        }
    }

    /// All that counts.
    pub fn times(&self) -> Times {
        let mut times = self.previous.clone();
        self.current.iter().for_each(|(network, ms)| lower(&mut times, *network, *ms));
        times
    }
}

/// The networks that are better off elsewhere than where the later rules may send them: to the region nearest to their country,
/// or to any region without one. Each of those has to have measured the network. Else the best region would lose its clients
/// for being away while they tried two others.
pub fn fastest(measured: &BTreeMap<RegionId, &Times>, regions: &[Region], countries: &Atlas) -> Atlas {
    let serving = regions.iter().filter(|region| !region.addresses.is_empty());
    let all: Vec<_> = serving.map(|region| Candidate { id: region.id, place: region.place }).collect();
    let otherwise =
        countries.origins().iter().map(|origin| match (origin, all.iter().find(|one| one.place.is_some())) {
            (Origin::Country(_), Some(any)) => vec![all[choice::order(*origin, &all, any.id)[0]]],
            _ => all.clone(),
        });
    let otherwise: Vec<Vec<Candidate>> = otherwise.collect();
    let judge = |network: &Network| {
        let time = |region: &Candidate| measured.get(&region.id)?.get(network).copied();
        let best = all.iter().filter_map(time).min()?;
        let is_slower = |ms: u32| ms > best.saturating_add(best / 4).saturating_add(MARGIN_MS);
        let rivals = &otherwise[usize::from(countries.find(network.parts().0).kind)];
        let worst = rivals.iter().try_fold(0, |worst, region| Some(time(region)?.max(worst)))?;
        // Among those that are about as fast the id decides, so that a millisecond moves nobody.
        let region =
            all.iter().filter(|region| time(region).is_some_and(|ms| !is_slower(ms))).map(|region| region.id).min()?;
        is_slower(worst).then(|| Block::of(*network, Origin::Measured(region)))
    };
    let networks: BTreeSet<&Network> = measured.values().flat_map(|times| times.keys()).collect();
    Atlas::new(&networks.into_iter().filter_map(judge).collect::<Vec<_>>())
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use domain::network::number;
    use domain::{Place, RegionName};

    use super::*;

    const CLIENT: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 7));

    #[test]
    fn the_shortest_time_of_a_network_counts_until_it_is_old() {
        let mut trips = RoundTrips::default();
        let mut after = |clients: &[(IpAddr, u32)], period| {
            trips.note(clients, period * PERIOD_MS);
            trips.times().into_values().collect::<Vec<_>>()
        };
        assert_eq!(after(&[(CLIENT, 30), ("::ffff:192.0.2.99".parse().unwrap(), 20), (CLIENT, 40)], 0), [20]);
        assert_eq!(after(&[(CLIENT, 50)], 1), [20]);
        assert_eq!(after(&[(CLIENT, 60)], 2), [50]);
        assert!(after(&[], 4).is_empty());
        let crowd: Vec<_> = (0..20_000).map(|network| (Ipv4Addr::from_bits(network << 8).into(), 1)).collect();
        assert_eq!(after(&crowd, 4).len(), NETWORKS_MAX);
    }

    /// Where a client with these times to regions 1 to 3 is sent; its country, if known, is nearest to region 1.
    fn sent(times: [Option<u32>; 3], has_country: bool) -> Origin {
        let place = |id: u32| Place { latitude_micros: 0, longitude_micros: id.cast_signed() * 30_000_000 };
        let regions = [1, 2, 3].map(|id| Region {
            id: RegionId(id),
            name: RegionName::parse("region").unwrap(),
            place: Some(place(id)),
            addresses: vec![CLIENT],
            servers: Vec::new(),
            fit: true,
        });
        let country = has_country.then(|| Block::of(measured_as(CLIENT), Origin::Country(place(1))));
        let times = times.map(|ms| ms.map(|ms| (measured_as(CLIENT), ms)).into_iter().collect::<Times>());
        let atlas = fastest(&(1..).map(RegionId).zip(&times).collect(), &regions, &Atlas::new(country.as_slice()));
        atlas.origins()[usize::from(atlas.find(number(CLIENT)).kind)]
    }

    #[test]
    fn a_region_wins_when_it_is_clearly_faster_than_where_the_client_would_go() {
        let to = |id| Origin::Measured(RegionId(id));
        assert_eq!(sent([Some(80), None, Some(20)], true), to(3));
        assert_eq!(sent([Some(30), None, Some(20)], true), Origin::Unknown, "about as fast");
        assert_eq!(sent([None, Some(200), Some(80)], true), Origin::Unknown, "the nearest was never tried");
        assert_eq!(sent([Some(80), None, Some(20)], false), Origin::Unknown, "any may be the nearest");
        assert_eq!(sent([Some(20), Some(90), Some(80)], false), to(1));
        assert_eq!([19, 21].map(|ms| sent([Some(80), Some(20), Some(ms)], false)), [to(2); 2]);
    }
}
