//! Checks the query string parser.

use domain::query::{Query, escape, parse_page_size};

use super::{parse_decimal, percent_decoded, percent_encoded};

/// Parses the input both as a query string and as a page size.
pub fn check(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else { return };
    let query = Query::parse(text);
    assert_eq!(query, Query::parse(text), "parsing must be deterministic");
    let expected = oracle(text);
    assert_eq!(query.pairs(), expected, "{text:?}");
    for (name, _) in &expected {
        let values: Vec<&str> = expected.iter().filter(|pair| pair.0 == *name).map(|pair| pair.1.as_str()).collect();
        assert_eq!(query.get(name), values.first().copied(), "the first of {name:?} in {text:?}");
        // This comparison is quadratic, and a query may repeat a name thousands of times.
        if expected.len() <= 64 {
            assert_eq!(query.all(name).collect::<Vec<_>>(), values, "all of {name:?} in {text:?}");
        }
        if expected.len() > 256 {
            break;
        }
    }
    // Each invalid UTF-8 byte becomes a three-byte replacement character.
    let parsed_bytes: usize = query.pairs().iter().map(|(name, value)| name.len() + value.len()).sum();
    assert!(parsed_bytes <= 3 * text.len(), "{parsed_bytes} bytes of {}", text.len());
    assert_round_trip(&query);
    assert_eq!(
        parse_page_size(text),
        parse_decimal(text).map(|number| usize::try_from(number).unwrap_or(usize::MAX)),
        "{text:?}"
    );
    assert_eq!(percent_decoded(&escape(text)), text.as_bytes());
}

fn assert_round_trip(query: &Query) {
    let write = |pairs: &[(String, String)], escape: fn(&str) -> String| {
        let pairs = pairs.iter().map(|(name, value)| format!("{}={}", escape(name), escape(value)));
        pairs.collect::<Vec<_>>().join("&")
    };
    let encoded = write(query.pairs(), escape);
    assert_eq!(encoded, write(query.pairs(), |text| percent_encoded(text, "-._~")));
    assert_eq!(Query::parse(&encoded), *query, "{encoded}");
}

/// Splits a query into pairs like an HTML form, except that `+` is literal. Source: RFC 3986 §2.1 and §3.4.
fn oracle(text: &str) -> Vec<(String, String)> {
    let lossy = |text: &str| String::from_utf8_lossy(&percent_decoded(text)).into_owned();
    let mut pairs = Vec::new();
    let mut rest = text;
    while !rest.is_empty() {
        let end = rest.find('&').unwrap_or(rest.len());
        let pair = &rest[..end];
        if !pair.is_empty() {
            let equals = pair.find('=').unwrap_or(pair.len());
            pairs.push((lossy(&pair[..equals]), lossy(pair.get(equals + 1..).unwrap_or_default())));
        }
        rest = rest.get(end + 1..).unwrap_or_default();
    }
    pairs
}
