//! Ranks regions by their latency and distance from a client.

use std::cmp::Ordering;

use domain::{Coordinates, RegionId};

use crate::prefix_map::Origin;
use crate::zone::Region;

/// Round trips are compared in these steps, so that jitter does not move clients.
const LATENCY_STEP_MS: u32 = 10;
/// Mean radius.
const EARTH_RADIUS_KM: f64 = 6371.0;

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
    u64::from_le_bytes(*hasher.finalize().as_bytes().first_chunk().expect("a hash has 32 bytes"))
}

/// Returns the regions, best first. A client of unknown origin is assumed to be near `local_region`,
/// because many resolvers prefer the name server that responds fastest.
pub(crate) fn rank_regions(origin: Origin, regions: &[Region], local_region: RegionId) -> Vec<&Region> {
    let location_of = |id: RegionId| regions.iter().find(|region| region.id == id)?.location;
    let (preferred, from) = match origin {
        Origin::Mapped(region) | Origin::Measured(region) => (Some(region), location_of(region)),
        Origin::Country(location) if regions.iter().any(|region| region.location.is_some()) => (None, Some(location)),
        Origin::Country(_) | Origin::Unknown => (Some(local_region), location_of(local_region)),
    };
    let distance = |region: &Region| match (from, region.location) {
        (Some(from), Some(location)) => distance_km(from, location).round(),
        // Regions without a location rank last.
        _ => f64::INFINITY,
    };
    let home = regions.iter().find(|region| Some(region.id) == preferred);
    let latency =
        |region: &Region| home.and_then(|home| home.round_trip_ms(region)).unwrap_or(u32::MAX) / LATENCY_STEP_MS;
    let sort_key = |region: &Region| {
        (Some(region.id) != preferred, latency(region), distance(region), u64::MAX - rendezvous_hash(origin, region.id))
    };
    let mut ranked: Vec<_> = regions.iter().map(|region| (sort_key(region), region)).collect();
    ranked.sort_by(|(key, _), (other, _)| key.partial_cmp(other).unwrap_or(Ordering::Equal));
    ranked.into_iter().map(|(_, region)| region).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn region(id: u32, location: Option<Coordinates>) -> Region {
        let name = domain::RegionName::parse("test").unwrap();
        Region { location, ..Region::new(RegionId(id), name) }
    }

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
        let regions = regions.map(|(id, location)| region(id, location));
        let order = |origin, local_region| {
            rank_regions(origin, &regions, RegionId(local_region)).iter().map(|region| region.id.0).collect::<Vec<_>>()
        };
        assert_eq!(order(Origin::Mapped(RegionId(3)), 1), [3, 1, 2]);
        assert_eq!(order(Origin::Country(coordinates(48.0, 2.0)), 3), [1, 2, 3]);
        assert_eq!(order(Origin::Unknown, 2), [2, 1, 3]);
        assert_eq!(
            order(Origin::Mapped(RegionId(9)), 1).len(),
            3,
            "a mapping to a removed region must still rank all regions"
        );
    }

    #[test]
    fn fallback_follows_latency_rather_than_distance() {
        let places = [(1, 48.9, 2.4), (2, 39.0, -77.5), (3, 35.7, 139.7)];
        let mut regions = places.map(|(id, latitude, longitude)| region(id, Some(coordinates(latitude, longitude))));
        regions[0].round_trips_ms.insert(RegionId(3), 220);
        regions[1].round_trips_ms.insert(RegionId(3), 150);
        assert_eq!(rank_regions(Origin::Mapped(RegionId(3)), &regions, RegionId(1))[1].id, RegionId(2));
    }

    #[test]
    fn equidistant_regions_share_clients() {
        let local_region = RegionId(9);
        let both = [1, 2].map(|id| region(id, Some(coordinates(50.0, 8.0))));
        let origins = (0..200).map(|step| Origin::Country(coordinates(f64::from(step) / 3.0, 0.0)));
        let first = origins.filter(|origin| rank_regions(*origin, &both, local_region)[0].id == RegionId(1)).count();
        assert!((60..140).contains(&first), "{first} of 200");
    }
}
