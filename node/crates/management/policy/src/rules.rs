//! Quotas and retention rules. Their text form is a list of `KEY=VALUE`, which a settings file spells as a table.

use std::fmt;
use std::ops::RangeInclusive;
use std::str::FromStr;

use domain::Rejection;
use domain::units::{exact_duration, exact_size, parse_duration_ms, parse_size};
use itertools::Itertools as _;
use proto::admin::{Quota, Retention};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A tag glob or an exclusion, for the OpenAPI document.
pub const GLOB_PATTERN: &str = "^!?[A-Za-z0-9_.*?-]{1,128}$";
/// The periods of a trash that is on.
pub(crate) const TRASH_PERIODS_MS: RangeInclusive<u64> = 1_000..=365 * 86_400_000;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct QuotaLimits {
    /// Shared content counts once per repository.
    pub bytes: Option<u64>,
    pub manifests: Option<u64>,
    pub tags: Option<u64>,
    pub repositories: Option<u64>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RetentionRules {
    /// Keep this many of the newest tags.
    #[schemars(range(min = 1, max = 1000))]
    pub last: Option<u32>,
    /// Keep tags that were pushed within this time.
    #[schemars(range(min = 1))]
    pub pushed_ms: Option<u64>,
    /// Keep images that were pulled within this time.
    #[schemars(range(min = 1))]
    pub pulled_ms: Option<u64>,
    /// Keep tags that match these globs.
    #[serde(default)]
    #[schemars(length(max = 16), inner(pattern(GLOB_PATTERN)))]
    pub matching: Vec<String>,
    /// Delete untagged, unreferenced manifests after this time.
    #[schemars(range(min = 1))]
    pub untagged_ms: Option<u64>,
    /// Delete the least recently pulled images while the namespace exceeds this size.
    #[schemars(range(min = 1))]
    pub size_bytes: Option<u64>,
}

impl QuotaLimits {
    pub const KEYS: &[&str] = &["size", "manifests", "tags", "repositories"];

    /// Parses `100GB,manifests=1000,tags=5000` or `none`.
    pub fn parse(text: &str) -> Result<Self, String> {
        let mut quota = Self::default();
        for part in parts(text) {
            let (key, value) = part.split_once('=').unwrap_or(("size", part));
            quota.set(key, value)?;
        }
        Ok(quota)
    }

    pub fn set(&mut self, key: &str, value: &str) -> Result<(), String> {
        let usage = "expected a size, manifests=N, tags=N, repositories=N or none, such as 100GB,tags=5000";
        match key {
            "bytes" | "size" => set_once(&mut self.bytes, key, size(value)?)?,
            "manifests" => set_once(&mut self.manifests, key, parse_count(value)?)?,
            "tags" => set_once(&mut self.tags, key, parse_count(value)?)?,
            "repositories" => set_once(&mut self.repositories, key, parse_count(value)?)?,
            _ => return Err(usage.to_owned()),
        }
        Ok(())
    }

    /// The keys and values that [`QuotaLimits::set`] reads back.
    pub fn entries(&self) -> Vec<(&'static str, String)> {
        let counts = [("manifests", self.manifests), ("tags", self.tags), ("repositories", self.repositories)];
        let counts = counts.into_iter().filter_map(|(key, limit)| Some((key, limit?.to_string())));
        self.bytes.map(|bytes| ("size", exact_size(bytes))).into_iter().chain(counts).collect()
    }
}

impl RetentionRules {
    pub const KEYS: &[&str] = &["last", "pushed", "pulled", "matching", "untagged", "size"];

    /// Parses `last=10,pushed=30d,pulled=90d,matching=v*,untagged=7d,size=100GB` or `none`.
    pub fn parse(text: &str) -> Result<Self, String> {
        let mut rules = Self::default();
        for part in parts(text) {
            let (key, value) = part.split_once('=').unwrap_or_default();
            rules.set(key, value)?;
        }
        rules.check()?;
        Ok(rules)
    }

    /// `matching` adds a glob. Every other key can be set once.
    pub fn set(&mut self, key: &str, value: &str) -> Result<(), String> {
        let usage = "expected last=N, pushed=30d, pulled=90d, matching=GLOB, untagged=7d, size=100GB or none";
        match key {
            "last" if parse_count(value) == Ok(0) => return Err("last=N requires a positive integer".to_owned()),
            "last" => set_once(&mut self.last, key, parse_count(value)?)?,
            "pushed" => set_once(&mut self.pushed_ms, key, parse_period(value)?)?,
            "pulled" => set_once(&mut self.pulled_ms, key, parse_period(value)?)?,
            "matching" => self.matching.push(value.to_owned()),
            "untagged" => set_once(&mut self.untagged_ms, key, parse_period(value)?)?,
            "size" => set_once(&mut self.size_bytes, key, size(value)?)?,
            _ => return Err(usage.to_owned()),
        }
        Ok(())
    }

    /// Refuses globs without a rule that deletes tags.
    pub fn check(&self) -> Result<(), Rejection> {
        let deletes_tags = self.last.is_some() || self.pushed_ms.is_some() || self.pulled_ms.is_some();
        if self.matching.is_empty() || deletes_tags || self.size_bytes.is_some() {
            return Ok(());
        }
        Err(Rejection::new("`matching` only exempts tags from other rules", "add last, pushed, pulled or size"))
    }

    /// Drops the globs that [`RetentionRules::check`] refuses. Earlier releases stored them, and they have no effect.
    pub(crate) fn without_unused_globs(self) -> Self {
        if self.check().is_ok() { self } else { RetentionRules { matching: Vec::new(), ..self } }
    }

    /// The keys and values that [`RetentionRules::set`] reads back.
    pub fn entries(&self) -> Vec<(&'static str, String)> {
        let periods = [("pushed", self.pushed_ms), ("pulled", self.pulled_ms), ("untagged", self.untagged_ms)];
        let mut entries = Vec::from_iter(self.last.map(|last| ("last", last.to_string())));
        entries.extend(periods.into_iter().filter_map(|(key, ms)| Some((key, exact_duration(ms?)))));
        entries.extend(self.size_bytes.map(|bytes| ("size", exact_size(bytes))));
        entries.extend(self.matching.iter().sorted().dedup().map(|glob| ("matching", glob.clone())));
        entries
    }
}

impl fmt::Display for QuotaLimits {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(join(&self.entries()).trim_start_matches("size="))
    }
}

impl fmt::Display for RetentionRules {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&join(&self.entries()))
    }
}

impl From<Quota> for QuotaLimits {
    fn from(Quota { bytes, manifests, tags, repositories }: Quota) -> Self {
        Self { bytes, manifests, tags, repositories }
    }
}

impl From<QuotaLimits> for Quota {
    fn from(QuotaLimits { bytes, manifests, tags, repositories }: QuotaLimits) -> Self {
        Self { bytes, manifests, tags, repositories }
    }
}

impl From<Retention> for RetentionRules {
    fn from(Retention { last, pushed_ms, pulled_ms, matching, untagged_ms, size_bytes }: Retention) -> Self {
        Self { last, pushed_ms, pulled_ms, matching, untagged_ms, size_bytes }
    }
}

impl From<RetentionRules> for Retention {
    fn from(RetentionRules { last, pushed_ms, pulled_ms, matching, untagged_ms, size_bytes }: RetentionRules) -> Self {
        Self { last, pushed_ms, pulled_ms, matching, untagged_ms, size_bytes }
    }
}

/// Parses a duration, or `off` as 0.
pub fn parse_trash(text: &str) -> Result<u64, String> {
    if ["off", "none", "0"].iter().any(|word| word.eq_ignore_ascii_case(text)) {
        return Ok(0);
    }
    let period_ms = Some(parse_period(text)?).filter(|period_ms| TRASH_PERIODS_MS.contains(period_ms));
    period_ms.ok_or_else(|| "expected a duration between 1s and 365d, or off".to_owned())
}

fn set_once<T>(slot: &mut Option<T>, key: &str, value: T) -> Result<(), String> {
    slot.replace(value).map_or(Ok(()), |_| Err(format!("`{key}` is set twice; remove one")))
}

fn parts(text: &str) -> impl Iterator<Item = &str> {
    text.split(',').map(str::trim).filter(move |_| !text.eq_ignore_ascii_case("none"))
}

fn join(entries: &[(&str, String)]) -> String {
    if entries.is_empty() {
        return "none".to_owned();
    }
    entries.iter().map(|(key, value)| format!("{key}={value}")).join(",")
}

pub fn parse_count<T: FromStr>(text: &str) -> Result<T, String> {
    // Some generators of JSON write every number with a fraction.
    let whole = text.strip_suffix(".0").unwrap_or(text);
    whole.parse().map_err(|_| format!("`{text:.64}` is negative, too large or not a whole number"))
}

fn size(text: &str) -> Result<u64, String> {
    parse_size(text).map_err(|error| error.to_string())
}

/// Parses a non-zero duration such as `1h30m` into milliseconds.
pub fn parse_period(text: &str) -> Result<u64, String> {
    match parse_duration_ms(text).map_err(|error| error.to_string())? {
        0 => Err("the duration must be longer than zero".to_owned()),
        ms => Ok(ms),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quota_parses_limits_and_rejects_invalid_input() {
        let expected =
            QuotaLimits { bytes: Some(1_500_000_000_000), manifests: Some(10), tags: Some(5), repositories: Some(2) };
        assert_eq!(QuotaLimits::parse("1.5TB, manifests=10,tags=5,repositories=2"), Ok(expected));
        assert_eq!(QuotaLimits::parse("512MiB"), Ok(QuotaLimits { bytes: Some(512 << 20), ..QuotaLimits::default() }));
        assert_eq!(QuotaLimits::parse("none"), Ok(QuotaLimits::default()));
        for invalid in ["", "100", "10XB", "tags=x", "-1GB", "1.2.3GB", "layers=3"] {
            assert!(QuotaLimits::parse(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn repeated_key_is_refused() {
        for rule in ["last=3", "pushed=90d", "pulled=90d", "untagged=7d", "size=1GB"] {
            assert!(
                RetentionRules::parse(&format!("{rule},matching=v*,{rule}")).unwrap_err().contains("twice"),
                "{rule}"
            );
        }
        for quota in ["1GB,2GB", "1GB,size=2GB", "size=1GB,bytes=2GB", "tags=1,tags=2", "manifests=1,manifests=2"] {
            assert!(QuotaLimits::parse(quota).unwrap_err().contains("twice"), "{quota}");
        }
        assert_eq!(RetentionRules::parse("last=1,matching=a*,matching=b*").unwrap().matching, ["a*", "b*"]);
    }

    #[test]
    fn stored_globs_without_a_rule_are_left_out_of_the_text_form() {
        let globs = RetentionRules { matching: vec!["v*".to_owned()], ..RetentionRules::default() };
        for (stored, text) in [
            (globs.clone(), "none"),
            (RetentionRules { untagged_ms: Some(1_000), ..globs.clone() }, "untagged=1s"),
            (RetentionRules { last: Some(1), ..globs }, "last=1,matching=v*"),
        ] {
            assert_eq!(RetentionRules::parse(text), Ok(stored.without_unused_globs()));
        }
    }

    #[test]
    fn retention_parses_rules_and_rejects_invalid_input() {
        let expected = RetentionRules {
            last: Some(10),
            pushed_ms: Some(86_400_000),
            pulled_ms: Some(3_600_000),
            matching: vec!["v*".to_owned(), "*-lts".to_owned()],
            untagged_ms: Some(60_000),
            size_bytes: Some(2_000),
        };
        assert_eq!(RetentionRules::parse(&expected.to_string()).unwrap().to_string(), expected.to_string());
        assert_eq!(
            RetentionRules::parse("last=10,pushed=1d,pulled=1h,matching=v*,matching=*-lts,untagged=1min,size=2kB"),
            Ok(expected)
        );
        assert_eq!(RetentionRules::parse("none"), Ok(RetentionRules::default()));
        for invalid in ["", "last=0", "last", "matching=v*", "pushed=soon", "age=3d"] {
            assert!(RetentionRules::parse(invalid).is_err(), "{invalid}");
        }
    }
}
