//! Guesses where a region is from its name, for regions that were added without a location.

use crate::cloud_regions::{AWS, GOOGLE, Place};

/// The latitude and longitude of the longest run of words in `name` that is a known city or cloud region.
pub fn locate(name: &str) -> Option<(f64, f64)> {
    let words: Vec<&str> = name.split('-').collect();
    (1..=words.len().min(3)).rev().flat_map(|length| words.windows(length)).find_map(|run| {
        let joined = run.concat();
        let unnumbered = joined.trim_end_matches(|char: char| char.is_ascii_digit());
        find(&run.join("-")).or_else(|| find(&joined)).or_else(|| find(unnumbered))
    })
}

fn find(name: &str) -> Option<(f64, f64)> {
    let mut places = [CITIES, AWS, GOOGLE].into_iter().flatten();
    places.find(|place| place.0.split(' ').any(|known| known == name)).map(|place| (place.1, place.2))
}

/// Each place has its names, its usual abbreviations, and the Azure regions nearby.
const CITIES: &[Place] = &[
    ("amsterdam ams westeurope", 52.4, 4.9),
    ("ashburn iad virginia washington eastus useast", 39.0, -77.5),
    ("athens", 38.0, 23.7),
    ("atlanta atl", 33.7, -84.4),
    ("auckland newzealandnorth", -36.8, 174.8),
    ("bahrain", 26.1, 50.6),
    ("bangalore bengaluru blr", 13.0, 77.6),
    ("bangkok", 13.8, 100.5),
    ("barcelona", 41.4, 2.2),
    ("beijing", 39.9, 116.4),
    ("berlin", 52.5, 13.4),
    ("bogota", 4.7, -74.1),
    ("boston", 42.4, -71.1),
    ("brussels", 50.8, 4.4),
    ("buenosaires", -34.6, -58.4),
    ("cairo", 30.0, 31.2),
    ("capetown", -33.9, 18.4),
    ("chennai southindia", 13.1, 80.3),
    ("chicago ord northcentralus", 41.9, -87.6),
    ("copenhagen", 55.7, 12.6),
    ("dallas dfw texas", 32.8, -96.8),
    ("delhi", 28.6, 77.2),
    ("denver", 39.7, -105.0),
    ("doha qatarcentral", 25.3, 51.5),
    ("dubai uaenorth", 25.2, 55.3),
    ("dublin ireland northeurope", 53.3, -6.3),
    ("falkenstein fsn", 50.5, 12.4),
    ("frankfurt fra germanywestcentral", 50.1, 8.7),
    ("helsinki hel", 60.2, 24.9),
    ("hongkong hkg eastasia", 22.3, 114.2),
    ("iowa centralus", 41.6, -93.6),
    ("istanbul", 41.0, 29.0),
    ("jakarta", -6.2, 106.8),
    ("johannesburg jnb southafricanorth", -26.2, 28.0),
    ("kualalumpur", 3.1, 101.7),
    ("lagos", 6.5, 3.4),
    ("lima", -12.0, -77.0),
    ("lisbon", 38.7, -9.1),
    ("london lon lhr uksouth", 51.5, -0.1),
    ("losangeles lax", 34.1, -118.2),
    ("madrid spaincentral", 40.4, -3.7),
    ("manila", 14.6, 121.0),
    ("melbourne australiasoutheast", -37.8, 145.0),
    ("mexicocity", 19.4, -99.1),
    ("miami", 25.8, -80.2),
    ("milan italynorth", 45.5, 9.2),
    ("montreal", 45.5, -73.6),
    ("mumbai bom westindia", 19.1, 72.9),
    ("munich", 48.1, 11.6),
    ("nairobi", -1.3, 36.8),
    ("newyork nyc ewr", 40.7, -74.0),
    ("nuremberg nbg", 49.5, 11.1),
    ("ohio", 40.0, -83.0),
    ("oregon uswest", 45.8, -119.7),
    ("osaka japanwest", 34.7, 135.5),
    ("oslo norwayeast", 59.9, 10.8),
    ("paris cdg francecentral", 48.9, 2.4),
    ("perth", -32.0, 115.9),
    ("phoenix westus3", 33.4, -112.1),
    ("prague", 50.1, 14.4),
    ("pune centralindia", 18.5, 73.9),
    ("quincy westus2", 47.2, -119.9),
    ("reykjavik", 64.1, -21.9),
    ("riyadh", 24.7, 46.7),
    ("rome", 41.9, 12.5),
    ("sanantonio southcentralus", 29.4, -98.5),
    ("sanfrancisco sfo sjc california westus", 37.8, -122.4),
    ("santiago", -33.4, -70.7),
    ("saopaulo gru brazilsouth", -23.6, -46.6),
    ("seattle", 47.6, -122.3),
    ("seoul koreacentral", 37.6, 127.0),
    ("shanghai", 31.2, 121.5),
    ("singapore sin sgp southeastasia", 1.4, 103.8),
    ("stockholm swedencentral", 59.3, 18.1),
    ("sydney syd australiaeast", -33.9, 151.2),
    ("taipei", 25.0, 121.6),
    ("telaviv israelcentral", 32.1, 34.8),
    ("tokyo nrt japaneast", 35.7, 139.7),
    ("toronto yyz canadacentral", 43.7, -79.4),
    ("vancouver", 49.3, -123.1),
    ("vienna", 48.2, 16.4),
    ("warsaw polandcentral", 52.2, 21.0),
    ("zurich switzerlandnorth", 47.4, 8.5),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cities_and_cloud_regions_are_found_within_a_name() {
        for name in ["frankfurt", "fra1", "prod-frankfurt-2", "aws-eu-central-1", "germany-west-central"] {
            assert_eq!(locate(name), Some((50.1, 8.7)), "{name}");
        }
        assert_eq!(locate("us-east-2"), Some((40.0, -83.0)), "the longest match wins over us-east");
    }

    #[test]
    fn part_of_a_word_is_no_match() {
        assert_eq!(["infra", "comparison", "region-1", "1"].map(locate), [None; 4]);
    }
}
