//! Parses the operator's GeoIP database, in CSV or MaxMind DB format. No database is bundled, because they have licence
//! restrictions and become outdated.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::LazyLock;

use domain::network::address_bits;
use domain::{Coordinates, Network};
use maxminddb::{MaxMindDbError, PathElement, Reader, WithinOptions};

use crate::prefix_map::{AddressRange, Origin, PrefixMap};

/// The paths under which different vendors store the country code. The first match wins.
const COUNTRY_CODE_PATHS: [&[PathElement<'static>]; 4] = [
    &[PathElement::Key("country"), PathElement::Key("iso_code")],
    &[PathElement::Key("country_code")],
    &[PathElement::Key("country")],
    &[PathElement::Key("registered_country"), PathElement::Key("iso_code")],
];
/// Bounds iteration over a corrupt MaxMind DB file, which could yield any number of networks. Several times the size of
/// a city-level database.
const NETWORKS_MAX: usize = 30_000_000;

/// Representative coordinates for each country code.
static COUNTRY_LOCATIONS: LazyLock<HashMap<&'static str, Coordinates>> = LazyLock::new(|| {
    let location = |line: &'static str| {
        let mut fields = line.split(' ');
        let code = fields.next()?;
        let mut micros = || Some(fields.next()?.parse::<i32>().ok()? * 1_000_000);
        Some((code, Coordinates { latitude_micros: micros()?, longitude_micros: micros()? }))
    };
    include_str!("countries.txt").lines().filter_map(location).collect()
});

/// The reason a GeoIP database was rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum GeoIpError {
    /// A malformed CSV line. Line numbers start at 1.
    #[error("line {0} is invalid: expected `NETWORK,COUNTRY` or `FIRST,LAST,COUNTRY`")]
    Line(usize),
    /// The file is not UTF-8, and parsing it as a MaxMind DB failed.
    #[error("the file is neither CSV nor a valid MaxMind DB: {0}")]
    Database(String),
    #[error("the file contains no addresses with a known two-letter country code")]
    Empty,
}

/// Parses a database in either format. Unrecognized country codes, such as `ZZ`, map to [`Origin::Unknown`].
pub fn parse_geoip(file: &[u8]) -> Result<PrefixMap, GeoIpError> {
    // A MaxMind DB file is never valid UTF-8, because of its metadata marker.
    let ranges = match std::str::from_utf8(file) {
        Ok(text) => parse_csv(text)?,
        Err(_) => parse_mmdb(file)?,
    };
    if ranges.iter().all(|range| range.origin == Origin::Unknown) {
        Err(GeoIpError::Empty)
    } else {
        Ok(PrefixMap::new(&ranges))
    }
}

fn country_origin(code: &str) -> Origin {
    COUNTRY_LOCATIONS.get(code.to_ascii_uppercase().as_str()).copied().map_or(Origin::Unknown, Origin::Country)
}

fn parse_csv(text: &str) -> Result<Vec<AddressRange>, GeoIpError> {
    let lines = text.trim_start_matches('\u{feff}').lines().map(str::trim).zip(1..);
    let mut lines = lines.filter(|(line, _)| !line.is_empty() && !line.starts_with('#')).peekable();
    let _header = lines.next_if(|(line, _)| !line.contains(['.', ':']) && parse_csv_line(line).is_none());
    lines.map(|(line, line_number)| parse_csv_line(line).ok_or(GeoIpError::Line(line_number))).collect()
}

/// Ignores any columns after the country code.
fn parse_csv_line(line: &str) -> Option<AddressRange> {
    let mut fields = line.split(',').map(|field| field.trim().trim_matches('"'));
    let first = fields.next()?;
    if first.contains('/') {
        return Some(AddressRange::from_network(first.parse().ok()?, country_origin(fields.next()?)));
    }
    let (first, last) = (parse_address(first)?, parse_address(fields.next()?)?);
    (first <= last).then_some(AddressRange { first, last, origin: country_origin(fields.next()?) })
}

/// Accepts standard IP notation, or an IPv4 address as a decimal integer.
fn parse_address(text: &str) -> Option<u128> {
    let decimal = || text.parse().ok().map(|bits| IpAddr::V4(Ipv4Addr::from_bits(bits)));
    text.parse().ok().or_else(decimal).map(address_bits)
}

fn parse_mmdb(file: &[u8]) -> Result<Vec<AddressRange>, GeoIpError> {
    let to_error = |error: MaxMindDbError| GeoIpError::Database(error.to_string());
    let reader = Reader::from_source(file).map_err(to_error)?;
    let (mut ranges, mut origins) = (Vec::<AddressRange>::new(), HashMap::new());
    for (count, entry) in
        reader.networks(WithinOptions::default().include_networks_without_data()).map_err(to_error)?.enumerate()
    {
        if count == NETWORKS_MAX {
            return Err(GeoIpError::Database(format!("more than {NETWORKS_MAX} networks")));
        }
        let entry = entry.map_err(to_error)?;
        let network = entry.network().map_err(to_error)?;
        let code = || COUNTRY_CODE_PATHS.iter().find_map(|path| entry.decode_path::<&str>(path).ok().flatten());
        let origin = *origins.entry(entry.offset()).or_insert_with(|| code().map_or(Origin::Unknown, country_origin));
        let Some(network) = Network::containing(network.ip(), network.prefix()).filter(|_| origin != Origin::Unknown)
        else {
            continue;
        };
        let range = AddressRange::from_network(network, origin);
        match ranges.last_mut() {
            Some(previous) if previous.origin == origin && previous.last.checked_add(1) == Some(range.first) => {
                previous.last = range.last
            }
            _ => ranges.push(range),
        }
    }
    Ok(ranges)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lookup(map: &PrefixMap, address: &str) -> Origin {
        map.origins()[usize::from(map.lookup(address_bits(address.parse().unwrap())).origin_index)]
    }

    #[test]
    fn every_country_has_coordinates() {
        assert_eq!(
            COUNTRY_LOCATIONS.len(),
            include_str!("countries.txt").lines().filter(|line| !line.starts_with('#')).count()
        );
        assert_eq!(
            country_origin("ar"),
            Origin::Country(Coordinates { latitude_micros: -35_000_000, longitude_micros: -58_000_000 })
        );
    }

    #[test]
    fn csv_accepts_networks_and_ranges() {
        let text = "# ours\nfrom,to,country\r\n192.0.2.0/24,FR\n\n198.51.100.3,198.51.100.9,jp\n\
                    \"167772160\",\"167772415\",\"KR\",\"Korea, Republic of\"\n\
                    2001:db8::,2001:db8::ff,BR\n203.0.113.0/24,??\n";
        let map = parse_geoip(text.as_bytes()).unwrap();
        let addresses = ["192.0.2.255", "198.51.100.3", "198.51.100.9", "10.0.0.7", "2001:db8::1"];
        assert_eq!(addresses.map(|address| lookup(&map, address)), ["FR", "JP", "JP", "KR", "BR"].map(country_origin));
        assert_eq!(
            ["198.51.100.2", "198.51.100.10", "203.0.113.1"].map(|address| lookup(&map, address)),
            [Origin::Unknown; 3]
        );
    }

    #[test]
    fn invalid_csv_is_rejected() {
        for (text, error) in [
            ("", GeoIpError::Empty),
            ("192.0.2.0/24,3017382", GeoIpError::Empty),
            ("192.0.2.1/24,FR", GeoIpError::Line(1)),
            ("192.0.2.0/24,FR\n\n10.0.0.9,10.0.0.1,JP", GeoIpError::Line(3)),
            ("192.0.2.0/24,FR\n10.0.0.0/8", GeoIpError::Line(2)),
        ] {
            assert_eq!(parse_geoip(text.as_bytes()).unwrap_err(), error, "{text}");
        }
    }

    /// The fixture was generated with MaxMind::DB::Writer. It has one network for each entry of [`COUNTRY_CODE_PATHS`].
    #[test]
    fn parses_maxmind_database() {
        let file = include_bytes!("countries_test.mmdb");
        let map = parse_geoip(file).unwrap();
        let addresses = ["192.0.2.1", "198.51.100.1", "203.0.113.1", "2001:db8::1"];
        assert_eq!(addresses.map(|address| lookup(&map, address)), ["FR", "JP", "US", "BR"].map(country_origin));
        assert_eq!(lookup(&map, "192.0.3.0"), Origin::Unknown);
        assert!(
            (0..file.len()).all(|length| parse_geoip(&file[..length]).is_err()),
            "a truncated file must be rejected"
        );
    }
}
