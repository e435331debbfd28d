//! Parses the operator's GeoIP database, in CSV or MaxMind DB format. No database is bundled, because they have licence
//! restrictions and become outdated.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::LazyLock;

use domain::encoding::convert_utf16;
use domain::network::address_bits;
use domain::text::strip_bom;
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
/// No address or country code contains any of these, so a file's dialect need not be detected.
const SEPARATORS: [char; 4] = [',', ';', '\t', '|'];
/// Titles, column names and Excel's `sep=` line.
const HEADER_LINES_MAX: usize = 10;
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
    let text = convert_utf16(file).map_err(|error| GeoIpError::Database(error.to_string()))?;
    // Only a MaxMind DB file has NUL bytes. The ignored columns of a CSV file may be in a legacy encoding.
    let ranges = if text.contains(&0) { parse_mmdb(file)? } else { parse_csv(&String::from_utf8_lossy(&text))? };
    if ranges.iter().all(|range| range.origin == Origin::Unknown) {
        return Err(GeoIpError::Empty);
    }
    Ok(PrefixMap::new(&ranges))
}

fn country_origin(code: &str) -> Origin {
    COUNTRY_LOCATIONS.get(code.to_ascii_uppercase().as_str()).copied().map_or(Origin::Unknown, Origin::Country)
}

fn parse_csv(text: &str) -> Result<Vec<AddressRange>, GeoIpError> {
    let lines = text.lines().flat_map(|line| line.split('\r')).map(|line| strip_bom(line).trim_start()).zip(1..);
    let has_content = |line: &str| !line.starts_with('#') && !fields(line).all(str::is_empty);
    let mut lines = lines.filter(|(line, _)| has_content(line)).peekable();
    let mut columns: Option<Vec<usize>> = None;
    for _ in 0..HEADER_LINES_MAX {
        // Before the column names, a number is more likely part of a title than an address.
        let has_address = |line: &str| columns.is_some() && fields(line).any(|field| parse_address(field).is_some());
        let Some((header, _)) = lines.next_if(|(line, _)| !resembles_row(line) && !has_address(line)) else { break };
        columns = find_columns(header).or(columns);
    }
    // In the usual order, a file can mix networks and ranges.
    let columns = columns.filter(|columns| !columns.iter().copied().eq(0..columns.len()));
    let parse_line = |line: &str| match &columns {
        Some(columns) => parse_row(columns.iter().map_while(|column| quoted_fields(line).nth(*column))),
        None => parse_row(fields(line)),
    };
    lines.map(|(line, line_number)| parse_line(line).ok_or(GeoIpError::Line(line_number))).collect()
}

fn unquote(field: &str) -> &str {
    field.trim_matches(|char: char| char.is_whitespace() || "\"'".contains(char))
}

fn fields(line: &str) -> impl Iterator<Item = &str> {
    line.split(SEPARATORS).map(unquote)
}

/// Like [`fields`], for lines in which a name such as `"Korea, Republic of"` can precede the columns that count.
fn quoted_fields(line: &str) -> impl Iterator<Item = &str> {
    let mut is_quoted = false;
    let is_separator = move |char: char| {
        is_quoted ^= char == '"';
        !is_quoted && SEPARATORS.contains(&char)
    };
    line.split(is_separator).map(unquote)
}

/// The positions of the network and the country, or of the first address, the last address and the country.
fn find_columns(header: &str) -> Option<Vec<usize>> {
    let normalize = |name: &str| name.replace(|char: char| !char.is_ascii_alphanumeric(), "").to_ascii_lowercase();
    let names: Vec<String> = quoted_fields(header).map(normalize).collect();
    let find = |known: &str| known.split(' ').find_map(|known| names.iter().position(|name| name == known));
    let country = find(COUNTRY_COLUMNS)?;
    match find(FIRST_COLUMNS).zip(find(LAST_COLUMNS)) {
        Some((first, last)) => Some(vec![first, last, country]),
        None => Some(vec![find(NETWORK_COLUMNS)?, country]),
    }
}

/// Keeps a first row that is mistyped, or has another order, from being skipped as a header.
fn resembles_row(line: &str) -> bool {
    let first = fields(line).next().unwrap_or_default();
    let word = first.split(' ').next().unwrap_or_default();
    parse_address(first).is_some()
        || (word.contains(['.', ':']) && word.contains(|char: char| char.is_ascii_digit()))
        || fields(line).any(|field| field.split('/').next().is_some_and(|text| text.parse::<IpAddr>().is_ok()))
}

/// Ignores any fields after the country code.
fn parse_row<'a>(mut fields: impl Iterator<Item = &'a str>) -> Option<AddressRange> {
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
        let files: [Vec<u8>; 7] = [
            format!("sep=;\n{};;\n", text.replace(',', ";")).into(),
            text.replace(',', "\t").into(),
            text.replace(',', " | ").into(),
            text.replace('\n', "\r").into(),
            format!("Countries\nExported: 01.02.2024\n,,\n{text}").into(),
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
