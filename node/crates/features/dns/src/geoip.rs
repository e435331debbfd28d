//! Parses the operator's GeoIP database, in CSV or MaxMind DB format. No database is bundled, because they have licence
//! restrictions and become outdated.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::LazyLock;

use csv::{Position, ReaderBuilder, StringRecord};
use domain::encoding::decode_lossy;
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
/// A MaxMind DB file has a NUL within this many bytes, because its search tree starts with small numbers.
const HEAD_BYTES: usize = 64 << 10;
/// Column names, in lower case and without punctuation. An earlier one wins, because `country` may hold names.
const COUNTRY_COLUMNS: &str = "countrycode countryisocode isocode iso cc country code";
const NETWORK_COLUMNS: &str = "network cidr prefix subnet range";
const FIRST_COLUMNS: &str = "first firstip start startip ipstart iprangestart rangestart from ipfrom";
const LAST_COLUMNS: &str = "last lastip end endip ipend iprangeend rangeend to ipto";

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
    #[error("line {0} is invalid: expected `NETWORK,COUNTRY` or `FIRST,LAST,COUNTRY`, or a header with those names")]
    Line(usize),
    /// The file is not text, and parsing it as a MaxMind DB failed.
    #[error("the file is neither CSV nor a valid MaxMind DB: {0}")]
    Database(String),
    #[error("the file contains no addresses with a known two-letter country code")]
    Empty,
}

/// Parses a database in either format. Unrecognized country codes, such as `ZZ`, map to [`Origin::Unknown`].
pub fn parse_geoip(file: &[u8]) -> Result<PrefixMap, GeoIpError> {
    let is_binary = decode_lossy(&file[..file.len().min(HEAD_BYTES)]).contains('\0');
    // The ignored columns of a CSV file may be in a legacy encoding.
    let ranges = if is_binary { parse_mmdb(file)? } else { parse_csv(&decode_lossy(file))? };
    if ranges.iter().all(|range| range.origin == Origin::Unknown) {
        return Err(GeoIpError::Empty);
    }
    Ok(PrefixMap::new(&ranges))
}

fn country_origin(code: &str) -> Origin {
    COUNTRY_LOCATIONS.get(code.to_ascii_uppercase().as_str()).copied().map_or(Origin::Unknown, Origin::Country)
}

fn parse_csv(text: &str) -> Result<Vec<AddressRange>, GeoIpError> {
    // No address or country code contains any of these, so a file's dialect need not be detected.
    let text = text.replace([';', '\t', '|'], ",");
    let invalid = |position: Option<&Position>| {
        // A record's position is before any line breaks that precede it.
        let rest = text[position.map_or(0, Position::byte) as usize..].trim_start_matches(['\r', '\n']);
        GeoIpError::Line(1 + text[..text.len() - rest.len()].matches('\n').count())
    };
    let mut ranges = Vec::new();
    let mut columns: Option<Vec<usize>> = None;
    for record in ReaderBuilder::new().has_headers(false).flexible(true).from_reader(text.as_bytes()).records() {
        let record = record.map_err(|error| invalid(error.position()))?;
        // A quote that is not closed would hide the rows after it.
        if record.as_slice().contains(['\r', '\n']) {
            return Err(invalid(record.position()));
        }
        if record.as_slice().trim().chars().next().is_none_or(|first| first == '#') {
            continue;
        }
        if ranges.is_empty() && !record.iter().any(resembles_address) {
            columns = find_columns(&record).or(columns);
            continue;
        }
        let range = match &columns {
            // In the usual order, a file can mix networks and ranges.
            Some(columns) if !columns.iter().copied().eq(0..columns.len()) => {
                parse_row(columns.iter().map_while(|column| record.get(*column)))
            }
            _ => parse_row(record.iter()),
        };
        ranges.push(range.ok_or_else(|| invalid(record.position()))?);
    }
    Ok(ranges)
}

/// Keeps a first row that is mistyped, or has another order, from being skipped as a header.
fn resembles_address(field: &str) -> bool {
    field.contains(':') || field.chars().find(char::is_ascii_alphanumeric).is_some_and(|first| first.is_ascii_digit())
}

/// The positions of the network and the country, or of the first address, the last address and the country.
fn find_columns(header: &StringRecord) -> Option<Vec<usize>> {
    let normalize = |name: &str| name.replace(|char: char| !char.is_ascii_alphanumeric(), "").to_ascii_lowercase();
    let names: Vec<String> = header.iter().map(normalize).collect();
    let find = |known: &str| known.split(' ').find_map(|known| names.iter().position(|name| name == known));
    let country = find(COUNTRY_COLUMNS)?;
    match find(FIRST_COLUMNS).zip(find(LAST_COLUMNS)) {
        Some((first, last)) => Some(vec![first, last, country]),
        None => Some(vec![find(NETWORK_COLUMNS)?, country]),
    }
}

/// Ignores any fields after the country code.
fn parse_row<'a>(fields: impl Iterator<Item = &'a str>) -> Option<AddressRange> {
    let mut fields = fields.map(|field| field.trim().trim_matches('"'));
    let first = fields.next()?;
    if first.contains('/') {
        return Some(AddressRange::from_network(first.parse().ok()?, parse_country(fields.next()?)?));
    }
    let (first, last) = (parse_address(first)?, parse_address(fields.next()?)?);
    (first <= last).then_some(AddressRange { first, last, origin: parse_country(fields.next()?)? })
}

/// Accepts placeholders such as `-` and `??`, but not a code with stray quotes or separators.
fn parse_country(code: &str) -> Option<Origin> {
    code.chars().all(|char| char.is_ascii_alphanumeric() || "-?/".contains(char)).then(|| country_origin(code))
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
    let networks = reader.networks(WithinOptions::default().include_networks_without_data()).map_err(to_error)?;
    for (count, entry) in networks.enumerate() {
        if count == NETWORKS_MAX {
            return Err(GeoIpError::Database(format!("more than {NETWORKS_MAX} networks")));
        }
        let entry = entry.map_err(to_error)?;
        let network = entry.network().map_err(to_error)?;
        let code = || COUNTRY_CODE_PATHS.iter().find_map(|path| entry.decode_path::<&str>(path).ok().flatten());
        let origin = *origins.entry(entry.offset()).or_insert_with(|| code().map_or(Origin::Unknown, country_origin));
        let located = Network::containing(network.ip(), network.prefix()).filter(|_| origin != Origin::Unknown);
        let Some(network) = located else { continue };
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
            ("land,netz\nFR,192.0.2.0/24", GeoIpError::Line(2)),
            ("name,country,network\nKorea; South,KR,192.0.2.0/24", GeoIpError::Line(2)),
            ("192.0.2.0/24,FR\r\n\r\n10.0.0.0/8,'JP'\r\n", GeoIpError::Line(3)),
            ("192.0.2.0/24,FR,\"France\n10.0.0.0/8,JP,Japan", GeoIpError::Line(1)),
            ("country,network\nFR,192.0.2.0/24\nJP", GeoIpError::Line(3)),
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

    #[test]
    fn csv_is_read_as_spreadsheets_save_it() {
        let text = "network,country\n192.0.2.0/24,FR\n198.51.100.3,198.51.100.9,JP,Japan\n";
        let files: [Vec<u8>; 9] = [
            format!("\u{feff}{text},,\n \n").into(),
            format!("sep=;\n{};;\n", text.replace(',', ";")).into(),
            text.replace(',', "\t").into(),
            text.replace(',', " | ").into(),
            text.replace("network,country", "Netz,Land").into(),
            text.replace('\n', "\r\n").into(),
            format!("# ours\n{text}").replace('\n', "\r").into(),
            format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect(),
            [text.as_bytes(), b"203.0.113.0/24,CI,C\xf4te d'Ivoire".as_slice()].concat(),
        ];
        for file in files {
            let map = parse_geoip(&file).unwrap();
            let found = ["192.0.2.1", "198.51.100.9"].map(|address| lookup(&map, address));
            assert_eq!(found, ["FR", "JP"].map(country_origin), "{}", file.escape_ascii());
        }
    }

    #[test]
    fn header_gives_the_order_of_the_columns() {
        for text in [
            "country,network\nKR,192.0.2.0/24",
            "Countries\nCountry Code;Last;First\nKR;192.0.2.9;192.0.2.0",
            "country,ip_from,ip_to\nKR,3221225984,3221226239",
            "start_ip,end_ip,continent,country\n192.0.2.0,192.0.2.9,AS,KR",
            "network,country,country_code\n192.0.2.0/24,\"Korea, Republic of\",KR",
        ] {
            assert_eq!(lookup(&parse_geoip(text.as_bytes()).expect(text), "192.0.2.1"), country_origin("KR"), "{text}");
        }
    }
}
