//! Ranks regions by their distance from a client.

use std::cmp::Ordering;

use domain::{Coordinates, RegionId};

use crate::prefix_map::Origin;

/// Mean radius.
const EARTH_RADIUS_KM: f64 = 6371.0;

/// A region to be ranked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Candidate {
    pub(crate) id: RegionId,
    /// `None` if the region has no configured location.
    pub(crate) location: Option<Coordinates>,
}

/// Great-circle distance, by the haversine formula.
pub(crate) fn distance_km(from: Coordinates, to: Coordinates) -> f64 {
    let radians = |micros: i32| (f64::from(micros) / 1e6).to_radians();
    let (from_latitude, to_latitude) = (radians(from.latitude_micros), radians(to.latitude_micros));
    let longitude_delta = radians(from.longitude_micros) - radians(to.longitude_micros);
    let haversine = ((from_latitude - to_latitude) / 2.0).sin().powi(2)
        + from_latitude.cos() * to_latitude.cos() * (longitude_delta / 2.0).sin().powi(2);
    2.0 * EARTH_RADIUS_KM * haversine.sqrt().min(1.0).asin()
}

/// Breaks ties between equally distant regions with rendezvous hashing (Thaler and Ravishankar 1998). Every node
/// computes the same order, and removing a region moves only that region's clients.
fn rendezvous_hash(origin: Origin, region: RegionId) -> u64 {
    let (kind, first, second) = match origin {
        Origin::Unknown => (0, 0, 0),
        Origin::Mapped(region) => (1, region.0, 0),
        Origin::Measured(region) => (2, region.0, 0),
        Origin::Country(Coordinates { latitude_micros, longitude_micros }) => {
            (3, latitude_micros.cast_unsigned(), longitude_micros.cast_unsigned())
        }
    };
    let mut hasher = blake3::Hasher::new();
    for number in [kind, first, second, region.0] {
        hasher.update(&number.to_le_bytes());
    }
    let mut hash = [0; 8];
    hash.copy_from_slice(&hasher.finalize().as_bytes()[..8]);
    u64::from_le_bytes(hash)
}

/// Returns indexes into `candidates`, best first. A client of unknown origin is assumed to be near `local_region`,
/// because resolvers prefer the name server that responds fastest.
pub(crate) fn rank_regions(origin: Origin, candidates: &[Candidate], local_region: RegionId) -> Vec<usize> {
    let location_of =
        |id: RegionId| candidates.iter().find(|candidate| candidate.id == id).and_then(|candidate| candidate.location);
    let (preferred, from) = match origin {
        Origin::Mapped(region) | Origin::Measured(region) => (Some(region), location_of(region)),
        Origin::Country(location) if candidates.iter().any(|candidate| candidate.location.is_some()) => {
            (None, Some(location))
        }
        Origin::Country(_) | Origin::Unknown => (Some(local_region), location_of(local_region)),
    };
    let distance = |candidate: &Candidate| match (from, candidate.location) {
        (Some(from), Some(location)) => distance_km(from, location).round(),
        // Regions without a location rank last.
        _ => f64::INFINITY,
    };
    let sort_key = |candidate: &Candidate| {
        (Some(candidate.id) != preferred, distance(candidate), u64::MAX - rendezvous_hash(origin, candidate.id))
    };
    let mut ranked: Vec<_> = candidates.iter().map(sort_key).enumerate().collect();
    ranked.sort_by(|(_, candidate), (_, other)| candidate.partial_cmp(other).unwrap_or(Ordering::Equal));
    ranked.into_iter().map(|(index, _)| index).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn coordinates(latitude: f64, longitude: f64) -> Coordinates {
        let micros = |degrees: f64| (degrees * 1e6) as i32;
        Coordinates { latitude_micros: micros(latitude), longitude_micros: micros(longitude) }
    }

    #[test]
    fn distance_matches_known_values() {
        let distance = distance_km(coordinates(50.11, 8.68), coordinates(1.35, 103.82));
        assert!((10_200.0..10_300.0).contains(&distance), "{distance}");
        assert!(distance_km(coordinates(0.0, 0.0), coordinates(0.0, 180.0)) > 20_000.0);
    }

    #[test]
    fn mapped_region_ranks_first_then_nearest() {
        let regions = [
            (1, Some(coordinates(50.1, 8.7))),
            (2, Some(coordinates(39.0, -77.5))),
            (3, Some(coordinates(1.35, 103.8))),
        ];
        let regions = regions.map(|(id, location)| Candidate { id: RegionId(id), location });
        let order = |origin, local_region| rank_regions(origin, &regions, RegionId(local_region));
        assert_eq!(order(Origin::Mapped(RegionId(3)), 1), [2, 0, 1]);
        assert_eq!(order(Origin::Country(coordinates(48.0, 2.0)), 3), [0, 1, 2]);
        assert_eq!(order(Origin::Unknown, 2), [1, 0, 2]);
        assert_eq!(
            order(Origin::Mapped(RegionId(9)), 1).len(),
            3,
            "a mapping to a removed region must still rank all regions"
        );
    }

    #[test]
    fn equidistant_regions_share_clients() {
        let local_region = RegionId(9);
        let both = [1, 2].map(|id| Candidate { id: RegionId(id), location: Some(coordinates(50.0, 8.0)) });
        let origins = (0..200).map(|step| Origin::Country(coordinates(f64::from(step) / 3.0, 0.0)));
        let first = origins.filter(|origin| rank_regions(*origin, &both, local_region)[0] == 0).count();
        assert!((60..140).contains(&first), "{first} of 200");
    }
}
