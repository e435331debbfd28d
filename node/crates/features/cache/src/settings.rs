//! An upstream's settings: their defaults, their limits and their stored encoding.

use std::time::Duration;

use domain::units::exact_duration;
use proto::admin::UpstreamSettings;
use remotes::OperationError;
use serde::{Deserialize, Serialize};
use state::rows::{EvictionLimits, Upstream};

const DAY_MS: u64 = 86_400_000;
const UNUSED_MS_DEFAULT: u64 = 30 * DAY_MS;
const GLOBS_MAX: usize = 256;
const GLOB_BYTES_MAX: usize = 128;

/// Stored as JSON. Missing fields take their defaults and unknown ones are ignored, so that builds can be mixed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Settings {
    pub version: u32,
    /// The region that contacts the upstream.
    pub via: Option<String>,
    pub allow: Vec<String>,
    pub deny: Vec<String>,
    pub ttl_ms: u64,
    pub negative_ttl_ms: u64,
    pub timeout_ms: u64,
    /// `--gone follow`.
    pub follows_deletions: bool,
    pub unverified_ranges: bool,
    /// `None` uses the client's default share of the rate limit.
    pub reserve: Option<u64>,
}

impl Default for Settings {
    fn default() -> Self {
        Settings {
            version: 1,
            via: None,
            allow: Vec::new(),
            deny: Vec::new(),
            ttl_ms: 300_000,
            negative_ttl_ms: 30_000,
            timeout_ms: 2_000,
            follows_deletions: false,
            unverified_ranges: false,
            reserve: None,
        }
    }
}

impl Settings {
    /// Clients still push to the source of a cut-over, so no answer from it is reused.
    pub(crate) fn for_fallback(via: Option<String>) -> Self {
        Settings { via, ttl_ms: 0, negative_ttl_ms: 0, ..Settings::default() }
    }

    /// Unreadable settings deny every name, because the filters are unknown.
    pub(crate) fn decode(bytes: &[u8]) -> Self {
        serde_json::from_slice(bytes).unwrap_or_else(|_| Settings { deny: vec!["*".to_owned()], ..Settings::default() })
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("strings and numbers always serialize")
    }

    pub(crate) fn from_message(given: &UpstreamSettings) -> Result<Self, OperationError> {
        let defaults = Settings::default();
        let follows_deletions = match given.gone.as_str() {
            "" | "keep" => false,
            "follow" => true,
            _ => return Err(OperationError::invalid("invalid value for --gone", "use `keep` or `follow`")),
        };
        let negative_ttl_ms = given.negative_ttl_ms.unwrap_or(defaults.negative_ttl_ms);
        Ok(Settings {
            version: defaults.version,
            via: Some(given.via.clone()).filter(|region| !region.is_empty()),
            allow: check_globs("--include", &given.allow)?,
            deny: check_globs("--exclude", &given.deny)?,
            ttl_ms: check_range("--ttl", given.ttl_ms.unwrap_or(defaults.ttl_ms), 0, 365 * DAY_MS)?,
            negative_ttl_ms: check_range("--negative-ttl", negative_ttl_ms, 0, DAY_MS)?,
            timeout_ms: check_range("--timeout", given.timeout_ms.unwrap_or(defaults.timeout_ms), 100, 10_000)?,
            follows_deletions,
            unverified_ranges: given.unverified_ranges,
            reserve: given.reserve,
        })
    }

    pub(crate) fn into_message(self, row: &Upstream) -> UpstreamSettings {
        UpstreamSettings {
            prefix: row.prefix.clone(),
            via: self.via.unwrap_or_default(),
            allow: self.allow,
            deny: self.deny,
            ttl_ms: Some(self.ttl_ms),
            negative_ttl_ms: Some(self.negative_ttl_ms),
            timeout_ms: Some(self.timeout_ms),
            gone: if self.follows_deletions { "follow" } else { "keep" }.to_owned(),
            size_bytes: row.limits.size_bytes,
            unused_ms: Some(row.limits.unused_ms.unwrap_or(0)),
            unverified_ranges: self.unverified_ranges,
            reserve: self.reserve,
        }
    }

    pub(crate) fn ttl(&self) -> Duration {
        Duration::from_millis(self.ttl_ms)
    }

    pub(crate) fn negative_ttl(&self) -> Duration {
        Duration::from_millis(self.negative_ttl_ms)
    }

    pub(crate) fn timeout(&self) -> Duration {
        Duration::from_millis(self.timeout_ms)
    }
}

/// An age of zero turns eviction by age off.
pub(crate) fn eviction_limits(given: &UpstreamSettings) -> EvictionLimits {
    let unused_ms = Some(given.unused_ms.unwrap_or(UNUSED_MS_DEFAULT)).filter(|ms| *ms > 0);
    EvictionLimits { size_bytes: given.size_bytes, unused_ms }
}

fn check_range(flag: &str, ms: u64, min: u64, max: u64) -> Result<u64, OperationError> {
    if (min..=max).contains(&ms) {
        return Ok(ms);
    }
    let hint = format!("use a duration from {} to {}", exact_duration(min), exact_duration(max));
    Err(OperationError::invalid(format!("{flag} is out of range"), hint))
}

fn check_globs(flag: &str, globs: &[String]) -> Result<Vec<String>, OperationError> {
    if globs.len() > GLOBS_MAX {
        let message = format!("{flag} has {} patterns, at most {GLOBS_MAX} are allowed", globs.len());
        return Err(OperationError::invalid(message, "combine names with `*`"));
    }
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"_.-/*?".contains(&byte);
    let is_valid = |glob: &str| {
        glob.len() <= GLOB_BYTES_MAX && glob.bytes().all(is_allowed) && !glob.split('/').any(str::is_empty)
    };
    let Some(invalid) = globs.iter().find(|glob| !is_valid(glob)) else { return Ok(globs.to_vec()) };
    Err(OperationError::invalid(
        format!("{flag} `{:.130}` is not a repository pattern", domain::text::escape(invalid)),
        format!("use a lower-case name without a tag, such as 'library/*', of at most {GLOB_BYTES_MAX} characters"),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_encoding_is_stable() {
        let golden = concat!(
            r#"{"version":1,"via":null,"allow":[],"deny":[],"ttl_ms":300000,"negative_ttl_ms":30000,"#,
            r#""timeout_ms":2000,"follows_deletions":false,"unverified_ranges":false,"reserve":null}"#
        );
        assert_eq!(Settings::from_message(&UpstreamSettings::default()).unwrap().encode(), golden.as_bytes());
        assert_eq!(Settings::decode(golden.as_bytes()), Settings::default());
    }

    #[test]
    fn unreadable_settings_deny_every_name() {
        assert_eq!(Settings::decode(b"{").deny, ["*"]);
    }

    #[test]
    fn invalid_settings_name_their_flag() {
        let base = UpstreamSettings::default;
        for (flag, given) in [
            ("--gone", UpstreamSettings { gone: "drop".into(), ..base() }),
            ("--ttl", UpstreamSettings { ttl_ms: Some(u64::MAX), ..base() }),
            ("--timeout", UpstreamSettings { timeout_ms: Some(0), ..base() }),
            ("--include", UpstreamSettings { allow: vec!["nginx:1".into()], ..base() }),
            ("--exclude", UpstreamSettings { deny: vec!["library/".into()], ..base() }),
        ] {
            assert!(Settings::from_message(&given).unwrap_err().to_string().contains(flag), "{flag}");
        }
    }
}
