//! A snapshot of the zone with precomputed answers for each client origin.

use std::collections::{BTreeMap, HashMap};
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;

use dns_wire::base::iana::Rtype;
use dns_wire::base::name::ToName;
use domain::network::address_bits;
use domain::{Coordinates, Network, RegionId};

use crate::prefix_map::{Origin, PrefixMap};
use crate::ranking::{distance_km, rank_regions};
use crate::record_set::{RecordSet, address_rtype};
use crate::resolvers::Resolvers;
use crate::round_trips::{RttByNetwork, Samples, faster_region, rtt_network, samples_of};
use crate::zone::{InvalidZoneName, Region, Zone, ZoneRecords};

/// All the data needed to answer queries. The server builds a new view when any input changes.
#[derive(Debug)]
pub struct ZoneView {
    pub(crate) records: ZoneRecords,
    regions: Vec<Region>,
    pub(crate) local_region: RegionId,
    /// In priority order: the first map with a known origin for the address wins. Each map is paired with its answers,
    /// by origin index.
    prefix_maps: Vec<(Arc<PrefixMap>, Vec<Arc<ApexAnswer>>)>,
    /// The answer for clients of unknown origin.
    default_answer: Arc<ApexAnswer>,
    /// The answers for clients that are nearest to each region.
    regional_answers: Vec<(RegionId, Arc<ApexAnswer>)>,
    /// `None` if there is no choice between regions.
    pub(crate) resolvers: Option<Arc<Resolvers>>,
    /// The round trips that each region has published.
    measured: BTreeMap<RegionId, RttByNetwork>,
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
        let regional_answers = regions.iter().map(|it| (it.id, answer(&Origin::Measured(it.id)))).collect();
        let prefix_maps =
            prefix_maps.iter().map(|map| (Arc::clone(map), map.origins().iter().map(&mut answer).collect())).collect();
        records.add_dnssec_records(&zone, &default_answer.sets.iter().map(|set| set.rtype).collect::<Vec<_>>());
        Ok(ZoneView {
            records,
            regions,
            local_region,
            prefix_maps,
            default_answer,
            regional_answers,
            resolvers: None,
            measured: BTreeMap::new(),
            former: Vec::new(),
        })
    }

    /// Lets responses measure the resolvers that the local region has not `measured`.
    #[must_use]
    pub fn with_resolvers(self, resolvers: Arc<Resolvers>, measured: BTreeMap<RegionId, RttByNetwork>) -> ZoneView {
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
        let is_measured = |rtts: &RttByNetwork| rtts.contains_key(&rtt_network(resolver));
        !resolver.to_canonical().is_loopback() && !self.measured.get(&self.local_region).is_some_and(is_measured)
    }

    /// Call this before the query is answered. `is_first` is true for the first query of a connection.
    pub fn record_tcp_query(&self, resolver: IpAddr, rtt_ms: u32, is_first: bool, now_ms: u64) {
        self.resolvers.iter().for_each(|it| it.record_tcp_query(resolver, self.local_region, rtt_ms, is_first, now_ms));
    }

    /// True in the last of several healthy regions with a name server, until some region has measured the resolver. A
    /// server that starts later has missed the news of that.
    pub(crate) fn is_cautious(&self, resolver: IpAddr) -> bool {
        let serving = self.regions.iter().filter(|region| region.is_eligible && !region.name_servers.is_empty());
        serving.skip(1).last().is_some_and(|region| region.id == self.local_region)
            && !self.measured.values().any(|rtts| rtts.contains_key(&rtt_network(resolver)))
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

    /// Selects the answer for a resolver, also by the samples that the prefix maps do not have yet.
    pub(crate) fn select_resolver(&self, resolver: IpAddr) -> Selection<'_> {
        let network = rtt_network(resolver);
        let mut samples = samples_of(&self.measured, network);
        if let Some(resolvers) = &self.resolvers {
            resolvers.complete(network, self.local_region, &self.regions.iter().collect::<Vec<_>>(), &mut samples);
        }
        let selection = self.select(address_bits(resolver));
        let is_mapped = matches!(selection.origin, Origin::Mapped(_));
        if is_mapped || samples.is_empty() { selection } else { self.improve(selection, network, &samples) }
    }

    /// Selects the answer for a client subnet. Only the regions that a client was sent to can measure it, so its
    /// resolver's region stays until the client's samples rule that out.
    pub(crate) fn select_subnet(&self, subnet: u128, resolver: IpAddr) -> Selection<'_> {
        let client = self.select(subnet);
        let network = rtt_network(Ipv6Addr::from_bits(subnet).into());
        let selection = match client.origin {
            Origin::Mapped(_) | Origin::Country(_) => return client,
            Origin::Unknown => self.select_resolver(resolver),
            Origin::Measured(_) => {
                self.improve(self.select_resolver(resolver), network, &samples_of(&self.measured, network))
            }
        };
        Selection { prefix_len: client.prefix_len, ..selection }
    }

    /// Replaces `default` if the samples show a faster region. They also choose the substitute for an unhealthy one.
    fn improve<'a>(&'a self, default: Selection<'a>, network: Network, samples: &Samples) -> Selection<'a> {
        let first = |answer: &ApexAnswer| answer.regions.first().copied();
        let mut regions: Vec<&Region> = self.regions.iter().filter(|region| !region.addresses.is_empty()).collect();
        let preferred = first(default.answer).filter(|_| default.origin != Origin::Unknown);
        let Some(best) = faster_region(samples, &regions, preferred) else { return default };
        regions.retain(|region| region.is_eligible);
        let chosen = faster_region(samples, &regions, first(self.regional_answer(best))).unwrap_or(best);
        let prefix_len = default.prefix_len.max(network.parts().1);
        Selection { origin: Origin::Measured(best), answer: self.regional_answer(chosen), prefix_len }
    }

    fn regional_answer(&self, nearest: RegionId) -> &ApexAnswer {
        self.regional_answers.iter().find(|(id, _)| *id == nearest).map_or(&self.default_answer, |(_, answer)| answer)
    }

    /// Explains the answer for `client`, using the same selection as real queries.
    pub fn explain(&self, client: IpAddr) -> RoutingDecision {
        let Selection { origin, answer, prefix_len } = self.select_resolver(client);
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
