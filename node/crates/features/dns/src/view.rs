//! A snapshot of the zone with precomputed answers for each client origin.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;

use dns_wire::base::iana::Rtype;
use dns_wire::base::name::ToName;
use domain::network::address_bits;
use domain::{Coordinates, Network, RegionId};

use crate::prefix_map::{Origin, PrefixMap};
use crate::ranking::{distance_km, rank_regions};
use crate::record_set::{RecordSet, address_rtype};
use crate::resolvers::Resolvers;
use crate::round_trips::{RttByNetwork, rtt_network};
use crate::zone::{InvalidZoneName, Region, Zone, ZoneRecords};

/// All the data needed to answer queries. The server builds a new view when any input changes.
#[derive(Debug)]
pub struct ZoneView {
    pub(crate) records: ZoneRecords,
    regions: Vec<Region>,
    local_region: RegionId,
    /// In priority order: the first map with a known origin for the address wins. Each map is paired with its answers,
    /// by origin index.
    prefix_maps: Vec<(Arc<PrefixMap>, Vec<Arc<ApexAnswer>>)>,
    /// The answer for clients of unknown origin.
    default_answer: Arc<ApexAnswer>,
    /// `None` if there is no choice between regions.
    pub(crate) resolvers: Option<Arc<Resolvers>>,
    /// The networks that the local region has measured.
    measured: RttByNetwork,
    /// The same zone under its former names.
    former: Vec<ZoneView>,
}

/// The address records of the zone apex for one selection of regions.
#[derive(Debug)]
pub(crate) struct ApexAnswer {
    /// The selected regions, best first.
    regions: Vec<RegionId>,
    /// The A and AAAA sets. Empty sets are omitted.
    pub(crate) sets: Vec<RecordSet>,
}

/// The answer selected for a client address.
pub(crate) struct Selection<'a> {
    pub(crate) origin: Origin,
    pub(crate) answer: &'a ApexAnswer,
    /// Length of the client prefix that gets the same answer, in IPv6 bits.
    pub(crate) prefix_len: u8,
}

/// Explains how the regions for a client were selected.
#[derive(Clone, Debug, PartialEq)]
pub struct RoutingDecision {
    /// All clients in this network get the same answer.
    pub network: Network,
    pub origin: Origin,
    /// All regions, best first, with their distance in km if known.
    pub regions: Vec<(RegionId, Option<f64>)>,
    /// The regions included in the DNS answer.
    pub selected: Vec<RegionId>,
}

impl ApexAnswer {
    /// Selects regions separately for IPv4 and IPv6. Resolvers cache an empty answer for all their clients (RFC 7871
    /// §7.4), so whether an address exists must not depend on the client.
    fn new(ranked: &[&Region], zone: &Zone, records: &ZoneRecords) -> ApexAnswer {
        let (mut selected, mut sets) = (Vec::new(), Vec::new());
        for rtype in [Rtype::A, Rtype::AAAA] {
            let with_family =
                ranked.iter().filter(|region| region.addresses.iter().any(|address| address_rtype(address) == rtype));
            let mut addresses = Vec::new();
            for region in with_family.take(zone.regions_per_answer.max(1)) {
                selected.push(region.id);
                addresses.push(region.addresses.as_slice());
            }
            if !addresses.is_empty() {
                sets.push(RecordSet::from_addresses(&records.apex, rtype, zone.ttl_s, &addresses));
            }
        }
        ApexAnswer { regions: ranked.iter().map(|region| region.id).filter(|id| selected.contains(id)).collect(), sets }
    }
}

impl ZoneView {
    /// Builds the view for a node in `local_region`. If no region is eligible, it fails open and uses all regions,
    /// because an address that may be down is better than none.
    pub fn new(
        zone: Zone,
        mut regions: Vec<Region>,
        prefix_maps: &[Arc<PrefixMap>],
        local_region: RegionId,
    ) -> Result<ZoneView, InvalidZoneName> {
        regions.sort_unstable_by_key(|region| region.id);
        let mut records = ZoneRecords::new(&zone, &regions)?;
        let is_any_eligible = regions.iter().any(|region| region.is_eligible && !region.addresses.is_empty());
        let mut cache = HashMap::new();
        let mut answer = |origin: &Origin| {
            let mut ranked = rank_regions(*origin, &regions, local_region);
            ranked.retain(|region| region.is_eligible || !is_any_eligible);
            let answer = ApexAnswer::new(&ranked, &zone, &records);
            Arc::clone(cache.entry(answer.regions.clone()).or_insert_with(|| Arc::new(answer)))
        };
        let default_answer = answer(&Origin::Unknown);
        let prefix_maps =
            prefix_maps.iter().map(|map| (Arc::clone(map), map.origins().iter().map(&mut answer).collect())).collect();
        records.add_dnssec_records(&zone, &default_answer.sets.iter().map(|set| set.rtype).collect::<Vec<_>>());
        Ok(ZoneView {
            records,
            regions,
            local_region,
            prefix_maps,
            default_answer,
            resolvers: None,
            measured: RttByNetwork::new(),
            former: Vec::new(),
        })
    }

    /// Lets responses measure the resolvers that are not in `measured`.
    #[must_use]
    pub fn with_resolvers(self, resolvers: Arc<Resolvers>, measured: RttByNetwork) -> ZoneView {
        let has_choice = self.regions.iter().filter(|region| !region.addresses.is_empty()).count() > 1;
        ZoneView { resolvers: has_choice.then_some(resolvers), measured, ..self }
    }

    /// Also answers for the names of these views.
    #[must_use]
    pub fn with_former_names(self, former: Vec<ZoneView>) -> ZoneView {
        ZoneView { former, ..self }
    }

    /// The view with the closest apex above `name`, or else this one.
    pub(crate) fn for_name(&self, name: &impl ToName) -> &ZoneView {
        let enclosing = self.former.iter().chain([self]).filter(|view| name.ends_with(&view.records.apex));
        enclosing.max_by_key(|view| view.records.apex.len()).unwrap_or(self)
    }

    /// Queries from loopback come through a proxy, which hides the resolver.
    pub(crate) fn should_measure(&self, resolver: IpAddr) -> bool {
        !resolver.to_canonical().is_loopback() && !self.measured.contains_key(&rtt_network(resolver))
    }

    /// True in the last of several healthy regions with a name server.
    pub(crate) fn is_cautious(&self) -> bool {
        let serving = self.regions.iter().filter(|region| region.is_eligible && !region.name_servers.is_empty());
        serving.skip(1).last().is_some_and(|region| region.id == self.local_region)
    }

    /// True if this server cannot tell whether the best region for `origin` works.
    pub(crate) fn is_out_of_reach(&self, origin: Origin) -> bool {
        let ranked = || rank_regions(origin, &self.regions, self.local_region).into_iter();
        self.regions.iter().any(|region| region.is_out_of_reach)
            && ranked().find(|region| !region.addresses.is_empty()).is_some_and(|region| region.is_out_of_reach)
    }

    /// Selects the answer for an address encoded by [`address_bits`].
    pub(crate) fn select(&self, client: u128) -> Selection<'_> {
        let mut prefix_len = 0;
        for (map, answers) in &self.prefix_maps {
            let matched = map.lookup(client);
            // The prefix must not overlap a range in a higher-priority map.
            prefix_len = prefix_len.max(matched.prefix_len);
            let origin = map.origins()[usize::from(matched.origin_index)];
            if origin != Origin::Unknown {
                return Selection { origin, answer: &answers[usize::from(matched.origin_index)], prefix_len };
            }
        }
        Selection { origin: Origin::Unknown, answer: &self.default_answer, prefix_len }
    }

    /// Explains the answer for `client`, using the same selection as real queries.
    pub fn explain(&self, client: IpAddr) -> RoutingDecision {
        let Selection { origin, answer, prefix_len } = self.select(address_bits(client));
        let from = match origin {
            Origin::Country(location) => Some(location),
            Origin::Mapped(region) | Origin::Measured(region) => self.location_of(region),
            Origin::Unknown => self.location_of(self.local_region),
        };
        let with_distance =
            |region: &Region| (region.id, from.zip(region.location).map(|(from, to)| distance_km(from, to)));
        let prefix_len = if client.is_ipv4() { prefix_len.saturating_sub(96) } else { prefix_len };
        RoutingDecision {
            network: Network::containing(client, prefix_len)
                .expect("the prefix length is valid for the address family"),
            origin,
            regions: rank_regions(origin, &self.regions, self.local_region).into_iter().map(with_distance).collect(),
            selected: answer.regions.clone(),
        }
    }

    /// True if the region is marked eligible. Ignores the fail-open rule of [`Self::new`].
    pub fn is_eligible(&self, id: RegionId) -> bool {
        self.regions.iter().any(|region| region.id == id && region.is_eligible)
    }

    fn location_of(&self, id: RegionId) -> Option<Coordinates> {
        self.regions.iter().find(|region| region.id == id)?.location
    }
}
