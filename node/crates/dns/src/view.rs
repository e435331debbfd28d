//! What there is below the name, and for whom.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;

use dns_wire::base::iana::Rtype;
use domain::network::number;
use domain::{Network, Place, RegionId};

use crate::atlas::{Atlas, Origin};
use crate::choice::{self, Candidate, kilometres};
use crate::record_set::{RecordSet, type_of};
use crate::zone::{BadZone, Records, Region, Zone};

/// What all questions are answered from, until something changes.
#[derive(Debug)]
pub struct View {
    pub(crate) records: Records,
    regions: Vec<Region>,
    here: RegionId,
    /// The first one that knows an address counts. With each, what is answered for each of its origins.
    atlases: Vec<(Arc<Atlas>, Vec<Arc<Nearest>>)>,
    /// What is answered to all others.
    unknown: Arc<Nearest>,
}

/// The addresses of the apex for some clients.
#[derive(Debug)]
pub(crate) struct Nearest {
    /// Whose they are, the best first.
    regions: Vec<RegionId>,
    /// A and AAAA, as far as there are any.
    pub(crate) sets: Vec<RecordSet>,
}

/// What is answered for an address.
pub(crate) struct Chosen<'a> {
    pub(crate) origin: Origin,
    pub(crate) nearest: &'a Nearest,
    /// Length of a block around the address that gets the same answer. Unit: bits of IPv6.
    pub(crate) length: u8,
}

/// Why somebody is sent where.
#[derive(Clone, Debug, PartialEq)]
pub struct Why {
    /// Everybody in there gets the same answer.
    pub network: Network,
    /// What is known of them.
    pub origin: Origin,
    /// All regions, the best first, with the way to them where it is known. Unit of the way: km.
    pub regions: Vec<(RegionId, Option<f64>)>,
    /// Those that are answered.
    pub answered: Vec<RegionId>,
}

/// All regions, the best first.
fn order(origin: Origin, regions: &[Region], here: RegionId) -> Vec<&Region> {
    let candidates: Vec<_> = regions.iter().map(|region| Candidate { id: region.id, place: region.place }).collect();
    choice::order(origin, &candidates, here).into_iter().map(|at| &regions[at]).collect()
}

impl Nearest {
    /// Regions are chosen for each family of addresses by itself. Resolvers keep an empty answer for all their clients
    /// (RFC 7871 §7.4), so whether there is an address must not depend on who asks.
    fn new(ordered: &[&Region], zone: &Zone, records: &Records) -> Nearest {
        let (mut named, mut sets) = (Vec::new(), Vec::new());
        for rtype in [Rtype::A, Rtype::AAAA] {
            let able = ordered.iter().filter(|region| region.addresses.iter().any(|address| type_of(address) == rtype));
            let mut addresses = Vec::new();
            for region in able.take(zone.regions_per_answer.max(1)) {
                named.push(region.id);
                addresses.extend(&region.addresses);
            }
            if !addresses.is_empty() {
                sets.push(RecordSet::addresses(&records.apex, rtype, zone.ttl_s, &addresses));
            }
        }
        Nearest { regions: ordered.iter().map(|region| region.id).filter(|id| named.contains(id)).collect(), sets }
    }
}

impl View {
    /// The view of a node of the region `here`. Where no region is fit, all are: an answer that may be wrong is better than none.
    pub fn new(zone: Zone, mut regions: Vec<Region>, atlases: &[Arc<Atlas>], here: RegionId) -> Result<View, BadZone> {
        regions.sort_unstable_by_key(|region| region.id);
        let mut records = Records::new(&zone, &regions)?;
        let is_any_fit = regions.iter().any(|region| region.fit && !region.addresses.is_empty());
        let mut made = HashMap::new();
        let mut nearest = |origin: &Origin| {
            let mut ordered = order(*origin, &regions, here);
            ordered.retain(|region| region.fit || !is_any_fit);
            let nearest = Nearest::new(&ordered, &zone, &records);
            Arc::clone(made.entry(nearest.regions.clone()).or_insert_with(|| Arc::new(nearest)))
        };
        let unknown = nearest(&Origin::Unknown);
        let atlases = atlases
            .iter()
            .map(|atlas| (Arc::clone(atlas), atlas.origins().iter().map(&mut nearest).collect()))
            .collect();
        records.secure(&zone, &unknown.sets.iter().map(|set| set.rtype).collect::<Vec<_>>());
        Ok(View { records, regions, here, atlases, unknown })
    }

    /// What is answered for an address, as a number.
    pub(crate) fn choose(&self, client: u128) -> Chosen<'_> {
        let mut length = 0;
        for (atlas, answers) in &self.atlases {
            let found = atlas.find(client);
            // The block must not reach what an earlier atlas knows.
            length = length.max(found.length);
            let origin = atlas.origins()[usize::from(found.kind)];
            if origin != Origin::Unknown {
                return Chosen { origin, nearest: &answers[usize::from(found.kind)], length };
            }
        }
        Chosen { origin: Origin::Unknown, nearest: &self.unknown, length }
    }

    /// Why a client is sent where: the same function as in every answer.
    pub fn why(&self, client: IpAddr) -> Why {
        let Chosen { origin, nearest, length } = self.choose(number(client));
        let from = match origin {
            Origin::Country(place) => Some(place),
            Origin::Mapped(region) | Origin::Measured(region) => self.place_of(region),
            Origin::Unknown => self.place_of(self.here),
        };
        let way = |region: &Region| (region.id, from.zip(region.place).map(|(from, to)| kilometres(from, to)));
        let length = if client.is_ipv4() { length.saturating_sub(96) } else { length };
        Why {
            network: Network::around(client, length).expect("no block is longer than an address"),
            origin,
            regions: order(origin, &self.regions, self.here).into_iter().map(way).collect(),
            answered: nearest.regions.clone(),
        }
    }

    /// Whether clients are sent to a region because it is fit.
    pub fn is_fit(&self, id: RegionId) -> bool {
        self.regions.iter().any(|region| region.id == id && region.fit)
    }

    fn place_of(&self, id: RegionId) -> Option<Place> {
        self.regions.iter().find(|region| region.id == id)?.place
    }
}
