//! Shares measurements between the networks of one resolver.
//!
//! A large resolver sends each query from another network, so it takes hundreds of lookups until every region has
//! measured every network. Until then, a network borrows the samples of others that fit its own.

use std::collections::BTreeMap;

use domain::{Network, RegionId};

use crate::round_trips::{MARGIN_MS, SAMPLE_AGE_MAX_MS, Samples, bounds};
use crate::zone::Region;

const NETWORKS_MAX: usize = 1024;

/// The networks of such resolvers, each with its samples and the time of the latest.
#[derive(Debug, Default)]
pub(crate) struct MultiNetwork(BTreeMap<Network, (Samples, u64)>);

pub(crate) fn is_same_distance(one_ms: u32, other_ms: u32) -> bool {
    one_ms.abs_diff(other_ms) <= MARGIN_MS + one_ms / 16
}

/// `ipv4_len` counts twice for IPv6, so a /16 corresponds to a /32.
pub(crate) fn shares_prefix(one: Network, other: Network, ipv4_len: u32) -> bool {
    let (first, len) = one.parts();
    (first ^ other.parts().0).leading_zeros() >= if len > 96 { 96 + ipv4_len } else { 2 * ipv4_len }
}

impl MultiNetwork {
    pub(crate) fn record(&mut self, network: Network, region: RegionId, rtt_ms: u32, now_ms: u64) {
        let (samples, seen_ms) = self.0.entry(network).or_default();
        samples.insert(region, rtt_ms);
        *seen_ms = now_ms;
        if self.0.len() > NETWORKS_MAX
            && let Some((&oldest, _)) = self.0.iter().min_by_key(|(_, (_, seen_ms))| *seen_ms)
        {
            self.0.remove(&oldest);
        }
    }

    pub(crate) fn expire(&mut self, now_ms: u64) {
        self.0.retain(|_, (_, seen_ms)| now_ms < *seen_ms + SAMPLE_AGE_MAX_MS);
    }

    /// True if `network` is in the same /8 as one of these resolvers.
    pub(crate) fn is_near(&self, network: Network) -> bool {
        let nearest = [self.0.range(..network).next_back(), self.0.range(network..).next()];
        nearest.into_iter().flatten().any(|(known, _)| shares_prefix(network, *known, 8))
    }

    /// Adds the samples that `network` lacks, if it belongs to such a resolver. They come from networks at the same
    /// distance from the `local` region, or else from those that may be at that distance.
    pub(crate) fn complete(&self, network: Network, local: RegionId, regions: &[&Region], samples: &mut Samples) {
        let Some((known, _)) = self.0.get(&network) else { return };
        for (region, rtt_ms) in known {
            samples.entry(*region).or_insert(*rtt_ms);
        }
        let Some(&local_ms) = samples.get(&local) else { return };
        let borrow = |region: &&Region| {
            let (mut alike, mut elsewhere, mut unplaced) = (Vec::new(), Vec::new(), Vec::new());
            for (other, ms) in self.0.values().filter_map(|(other, _)| Some((other, *other.get(&region.id)?))) {
                match other.get(&local) {
                    Some(other_ms) if is_same_distance(local_ms, *other_ms) => alike.push(ms),
                    Some(_) => elsewhere.push(ms),
                    None => unplaced.push(ms),
                }
            }
            alike.sort_unstable();
            for distinct in [&mut elsewhere, &mut unplaced] {
                distinct.sort_unstable();
                distinct.dedup();
            }
            let lowest = bounds(samples, regions, region)?.0.saturating_sub(MARGIN_MS);
            let is_possible = |ms: &&u32| elsewhere.iter().all(|other_ms| !is_same_distance(**ms, *other_ms));
            let nearest_possible = || unplaced.iter().filter(|ms| **ms >= lowest).find(is_possible);
            Some((region.id, *alike.get(alike.len() / 2).or_else(nearest_possible)?))
        };
        let missing = regions.iter().filter(|region| !samples.contains_key(&region.id));
        let borrowed: Vec<_> = missing.filter_map(borrow).collect();
        samples.extend(borrowed);
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;
    use crate::rtt_network;

    #[test]
    fn table_is_bounded_and_expires() {
        let mut table = MultiNetwork::default();
        for number in 0..2000 {
            table.record(rtt_network(Ipv4Addr::from_bits(number << 8).into()), RegionId(1), 10, number.into());
        }
        assert_eq!(table.0.len(), NETWORKS_MAX);
        table.expire(SAMPLE_AGE_MAX_MS + 1998);
        assert_eq!(table.0.len(), 1);
    }
}
