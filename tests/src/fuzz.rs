//! Properties that each parser of untrusted input must satisfy for any bytes. Each parser has a module with a `check`
//! function.
//!
//! A check compares the parser with an oracle: an independent implementation written from the specification. It also
//! tests that parsed values survive a round trip. The fuzz targets (`tests/fuzz`), the corpus replay
//! (`tests/tests/fuzz_corpora.rs`) and the property tests (`tests/tests/parsers.rs`) all run these checks.
//!
//! The fuzz targets compile this module as a separate crate, so it may only use the dependencies of `tests/fuzz`.

pub mod artifact;
pub mod backup_list;
pub mod backup_object;
pub mod content_range;
pub mod countries;
pub mod deletion_budget;
pub mod digest;
pub mod dns_query;
pub mod entity_tag;
pub mod event_feed;
pub mod expiry_rules;
pub mod hash_state;
pub mod htpasswd;
pub mod image_name;
pub mod json;
pub mod layer_stream;
pub mod layout;
pub mod manifest;
pub mod package_query;
pub mod past_time;
pub mod path;
pub mod pem;
pub mod proxy_protocol;
pub mod pull_record;
pub mod purl;
pub mod query;
pub mod range;
pub mod reference;
pub mod schema1;
pub mod short_digest;
pub mod signature;
pub mod text_file;
pub mod trivy_analysis;
pub mod trivy_report;
pub mod upload_id;
pub mod upstream_response;
pub mod vex;
pub mod workloads;

/// A check of one input. It panics when the parser and its oracle disagree.
pub type Check = fn(&[u8]);

/// Each fuzz target's name and check. The corpus and the binary have the same name.
pub const TARGETS: &[(&str, Check)] = &[
    ("artifact", artifact::check),
    ("backup_list", backup_list::check),
    ("backup_object", backup_object::check),
    ("content_range", content_range::check),
    ("countries", countries::check),
    ("deletion_budget", deletion_budget::check),
    ("digest", digest::check),
    ("dns_query", dns_query::check),
    ("entity_tag", entity_tag::check),
    ("event_feed", event_feed::check),
    ("expiry_rules", expiry_rules::check),
    ("hash_state", hash_state::check),
    ("htpasswd", htpasswd::check),
    ("image_name", image_name::check),
    ("layer_stream", layer_stream::check),
    ("layout", layout::check),
    ("manifest", manifest::check),
    ("package_query", package_query::check),
    ("past_time", past_time::check),
    ("path", path::check),
    ("pem", pem::check),
    ("proxy_protocol", proxy_protocol::check),
    ("pull_record", pull_record::check),
    ("purl", purl::check),
    ("query", query::check),
    ("range", range::check),
    ("reference", reference::check),
    ("schema1", schema1::check),
    ("short_digest", short_digest::check),
    ("signature", signature::check),
    ("text_file", text_file::check),
    ("trivy_analysis", trivy_analysis::check),
    ("trivy_report", trivy_report::check),
    ("upload_id", upload_id::check),
    ("upstream_response", upstream_response::check),
    ("vex", vex::check),
    ("workloads", workloads::check),
];

/// An error message must not echo unbounded input.
const MESSAGE_BYTES_MAX: usize = 1200;

/// Asserts that an error message is neither empty nor too long.
fn assert_short_message(error: &impl std::fmt::Display) {
    let message = error.to_string();
    assert!(!message.is_empty() && message.len() <= MESSAGE_BYTES_MAX, "a message of {} bytes", message.len());
}

/// Splits at the first line feed. Without one, the first part is empty.
fn split_first_line(bytes: &[u8]) -> (&[u8], &[u8]) {
    match bytes.iter().position(|byte| *byte == b'\n') {
        Some(at) => (&bytes[..at], &bytes[at + 1..]),
        None => (&[], bytes),
    }
}

/// Parses a string of decimal digits. Saturates above 38 significant digits.
fn parse_decimal(text: &str) -> Option<u128> {
    if text.is_empty() || text.contains(|char: char| !char.is_ascii_digit()) {
        return None;
    }
    let digits = text.trim_start_matches('0');
    if digits.len() > 38 {
        return Some(u128::MAX);
    }
    Some(digits.chars().fold(0, |sum, digit| sum * 10 + u128::from(u32::from(digit) - u32::from('0'))))
}

/// Decodes `%XX` sequences and leaves all other bytes unchanged.
fn percent_decoded(text: &str) -> Vec<u8> {
    let mut decoded = Vec::new();
    let mut rest = text.as_bytes();
    while let Some((&first, after)) = rest.split_first() {
        let pair = match after {
            [high, low, ..] if first == b'%' => char::from(*high).to_digit(16).zip(char::from(*low).to_digit(16)),
            _ => None,
        };
        match pair {
            Some((high, low)) => {
                decoded.push(u8::try_from(high * 16 + low).expect("two hexadecimal digits"));
                rest = &after[2..];
            }
            None => {
                decoded.push(first);
                rest = after;
            }
        }
    }
    decoded
}

/// Percent-encodes every byte except letters, digits and the characters in `plain`.
fn percent_encoded(text: &str, plain: &str) -> String {
    let encode = |byte: u8| {
        let char = char::from(byte);
        if byte.is_ascii_alphanumeric() || plain.contains(char) { char.to_string() } else { format!("%{byte:02X}") }
    };
    text.bytes().map(encode).collect()
}
