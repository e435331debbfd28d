//! Parsers for response headers.

use std::time::Duration;

use http_auth::{ChallengeParser, ChallengeRef};

/// A supported challenge of `WWW-Authenticate`. Absent parameters are empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Challenge {
    Basic,
    Bearer { realm: String, service: String, scope: String, error: String },
}

/// Parses `WWW-Authenticate` up to its first syntax error, and skips unknown schemes. Source: RFC 9110 §11.6.1.
pub fn challenges(header: &str) -> Vec<Challenge> {
    let convert = |challenge: ChallengeRef<'_>| {
        let [realm, service, scope, error] = ["realm", "service", "scope", "error"].map(|name| {
            let parameter = challenge.params.iter().find(|(key, _)| key.eq_ignore_ascii_case(name));
            parameter.map(|(_, value)| value.to_unescaped()).unwrap_or_default()
        });
        match challenge.scheme.to_ascii_lowercase().as_str() {
            "basic" => Some(Challenge::Basic),
            "bearer" if !realm.is_empty() => Some(Challenge::Bearer { realm, service, scope, error }),
            _ => None,
        }
    };
    ChallengeParser::new(header).map_while(Result::ok).filter_map(convert).collect()
}

/// The target of the `Link` with `rel="next"`. Some registries omit the angle brackets. Source: RFC 8288 §3.
pub fn next_link(header: &str) -> Option<&str> {
    split(header, ',').find_map(|link| {
        let mut parts = split(link, ';');
        let target = parts.next()?.trim_start_matches('<').trim_end_matches('>');
        let relations = parts.find_map(|item| parameter(item, "rel"))?;
        relations.split(' ').any(|relation| relation.eq_ignore_ascii_case("next")).then_some(target)
    })
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ContentRange {
    pub first: u64,
    pub last: u64,
    pub total: Option<u64>,
}

/// Parses `bytes FIRST-LAST/TOTAL`. Source: RFC 9110 §14.4.
pub fn content_range(header: &str) -> Option<ContentRange> {
    let (range, total) = header.strip_prefix("bytes ")?.split_once('/')?;
    let (first, last) = range.split_once('-')?;
    let (first, last) = (first.parse().ok()?, last.parse().ok()?);
    let total = if total == "*" { None } else { Some(total.parse().ok()?) };
    (first <= last && total.is_none_or(|total| last < total)).then_some(ContentRange { first, last, total })
}

/// Parses a count and its window, such as Docker Hub's `76;w=21600`.
pub fn rate_limit(header: &str) -> Option<(u64, Option<Duration>)> {
    let mut parts = split(header.split(',').next()?, ';');
    let count = parts.next()?.parse().ok()?;
    let seconds = parts.find_map(|item| parameter(item, "w")?.parse::<u32>().ok());
    Some((count, seconds.map(|seconds| Duration::from_secs(seconds.into()))))
}

/// Parses a `Retry-After` that is not a date. Some servers send fractions, or the unit `s` or `ms`.
pub fn retry_after(header: &str) -> Option<Duration> {
    let seconds = match header.strip_suffix("ms") {
        Some(millis) => millis.parse::<f64>().ok()? / 1000.0,
        None => header.trim_end_matches('s').parse().ok()?,
    };
    Duration::try_from_secs_f64(seconds).ok()
}

/// The length of an upload whose `Range` is `0-LAST`.
pub fn uploaded_bytes(header: &str) -> Option<u64> {
    header.trim_start_matches("bytes=").strip_prefix("0-")?.parse::<u64>().ok()?.checked_add(1)
}

/// Splits at each `separator` outside quotes and angle brackets.
fn split(text: &str, separator: char) -> impl Iterator<Item = &str> {
    let (mut closing, mut is_escaped) = (None, false);
    let is_separator = move |char| {
        match (closing, char) {
            _ if is_escaped => is_escaped = false,
            (Some('"'), '\\') => is_escaped = true,
            (Some(expected), _) if expected == char => closing = None,
            (None, '"') => closing = Some('"'),
            (None, '<') => closing = Some('>'),
            _ => return closing.is_none() && char == separator,
        }
        false
    };
    text.split(is_separator).map(str::trim)
}

/// The unquoted value of `item`, if it has the form `name=value`.
fn parameter(item: &str, name: &str) -> Option<String> {
    let value = item.split_once('=').filter(|(key, _)| key.trim().eq_ignore_ascii_case(name))?.1.trim();
    let Some(quoted) = value.strip_prefix('"') else { return Some(value.to_owned()) };
    let (mut chars, mut unquoted) = (quoted.chars(), String::new());
    loop {
        match chars.next()? {
            '"' => return Some(unquoted),
            '\\' => unquoted.push(chars.next()?),
            char => unquoted.push(char),
        }
    }
}
