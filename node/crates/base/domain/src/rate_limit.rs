//! Rate limits of registry clients: their subjects, their values, and how users write both.

use std::fmt;
use std::ops::RangeInclusive;

use crate::role::{is_operator_name, is_user_name, is_user_robot_name, robot_owner};
use crate::units::{exact_size, parse_size};

/// The subject of the rule for all clients that have no other.
pub const DEFAULT: &str = "*";
/// The subject of the rule for clients that have not logged in. No new account can have this name.
pub const ANONYMOUS: &str = "anonymous";

pub const PER_HOUR_MAX: u64 = 1_000_000 * 3600;
pub const BURST_MAX: u32 = 1_000_000;
/// In bytes per second.
pub const BANDWIDTH_MIN: u64 = 1000;
pub const BANDWIDTH_MAX: u64 = 1_000_000_000_000;

/// Enough for one pull or push of a typical image, which a slow rate could otherwise never complete.
const DEFAULT_BURST_MIN: u64 = 10;

/// How often something may happen. Never 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rate {
    pub per_hour: u64,
}

impl Rate {
    /// Parses a rate such as `50/s`, `0.5/s`, `100/min` or `200/h`.
    pub fn parse(text: &str) -> Result<Rate, String> {
        let invalid = || "expected a positive number per s, min or h, such as 50/s, 100/min or 200/h".to_owned();
        let (number, unit) = text.split_once('/').ok_or_else(invalid)?;
        let factor = match unit.trim().to_ascii_lowercase().as_str() {
            "s" | "sec" | "second" => 3600.0,
            "m" | "min" | "minute" => 60.0,
            "h" | "hour" => 1.0,
            _ => return Err(invalid()),
        };
        let number = number.trim();
        let is_decimal = number.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');
        let per_hour = number.parse::<f64>().ok().filter(|_| is_decimal).ok_or_else(invalid)? * factor;
        let rate = Rate { per_hour: per_hour.round() as u64 };
        rate.check()?;
        if (per_hour - per_hour.round()).abs() > 0.001 {
            return Err(format!("a rate must be a whole number per hour, such as {rate}"));
        }
        Ok(rate)
    }

    fn check(self) -> Result<(), String> {
        check_range("a rate", self.per_hour, 1..=PER_HOUR_MAX, |per_hour| Rate { per_hour }.to_string())
    }

    /// One second's worth, or [`DEFAULT_BURST_MIN`] if that is more and an hour allows it.
    fn default_burst(self) -> u32 {
        let burst = self.per_hour.div_ceil(3600).max(self.per_hour.min(DEFAULT_BURST_MIN));
        u32::try_from(burst).unwrap_or(u32::MAX)
    }
}

impl fmt::Display for Rate {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.per_hour {
            count if count.is_multiple_of(3600) => write!(formatter, "{}/s", count / 3600),
            count if count.is_multiple_of(60) => write!(formatter, "{}/min", count / 60),
            count => write!(formatter, "{count}/h"),
        }
    }
}

/// The limits of one rule. What is `None` is unlimited, and does not come from another rule.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RateLimit {
    /// Manifest reads, listings and upload starts.
    pub requests: Option<Rate>,
    /// Of `requests`. [`RateLimit::request_burst`] supplies the default.
    pub burst: Option<u32>,
    pub manifest_pushes: Option<Rate>,
    /// Blob bytes per second, for each direction. Never 0.
    pub bandwidth: Option<u64>,
    /// Count and log, but never delay or refuse.
    pub is_observed: bool,
}

impl RateLimit {
    /// How many requests an idle client may send without waiting. At least 1.
    pub fn request_burst(&self) -> u32 {
        self.burst.or(self.requests.map(Rate::default_burst)).unwrap_or_default().max(1)
    }

    /// How many manifests an idle client may push without waiting. At least 1.
    pub fn manifest_push_burst(&self) -> u32 {
        self.manifest_pushes.map_or(0, Rate::default_burst).max(1)
    }

    /// True for a rule that only exempts its subject from the other rules.
    pub fn is_unlimited(&self) -> bool {
        self.requests.is_none() && self.manifest_pushes.is_none() && self.bandwidth.is_none()
    }

    /// Orders rules by what they allow. `is_observed` does not count, so that observing a rule shows what enforcing it
    /// would do.
    pub fn generosity(&self) -> [u64; 4] {
        let per_hour = |rate: Option<Rate>| rate.map_or(u64::MAX, |rate| rate.per_hour);
        let bandwidth = self.bandwidth.unwrap_or(u64::MAX);
        [per_hour(self.requests), bandwidth, per_hour(self.manifest_pushes), self.request_burst().into()]
    }

    /// Refuses values that are out of range, and settings that would have no effect.
    pub fn check(&self) -> Result<(), String> {
        self.requests.into_iter().chain(self.manifest_pushes).try_for_each(Rate::check)?;
        self.burst.map_or(Ok(()), |burst| check_burst(burst.into()))?;
        self.bandwidth.map_or(Ok(()), check_bandwidth)?;
        if self.burst.is_some() && self.requests.is_none() {
            return Err("a burst needs a rate of requests".to_owned());
        }
        if self.is_observed && self.is_unlimited() {
            return Err("a rule without a rate or bandwidth has nothing to observe".to_owned());
        }
        Ok(())
    }

    /// The option of `cluster-cli limit set` for each value, and the text that its parser reads back.
    pub fn options(&self) -> [(&'static str, Option<String>); 4] {
        [
            ("requests", self.requests.map(|rate| rate.to_string())),
            ("burst", self.burst.map(|burst| burst.to_string())),
            ("manifest-pushes", self.manifest_pushes.map(|rate| rate.to_string())),
            ("bandwidth", self.bandwidth.map(format_bandwidth)),
        ]
    }

    /// Like [`RateLimit::options`], with the default burst filled in.
    pub fn effective_options(&self) -> [(&'static str, Option<String>); 4] {
        RateLimit { burst: self.requests.map(|_| self.request_burst()), ..*self }.options()
    }
}

/// True for [`DEFAULT`], [`ANONYMOUS`], `@GROUP`, and the name of a user or of a robot without a user. False for
/// `USER+NAME`.
pub fn is_subject(text: &str) -> bool {
    match text.strip_prefix('@') {
        Some(group) => is_operator_name(group),
        None => text == DEFAULT || (is_user_name(text) && !is_user_robot_name(text)),
    }
}

/// True if a valid subject names one account.
pub fn is_account(subject: &str) -> bool {
    subject != DEFAULT && subject != ANONYMOUS && !subject.starts_with('@')
}

pub fn parse_subject(text: &str) -> Result<String, String> {
    if let Some(owner) = robot_owner(text).filter(|_| is_user_robot_name(text)) {
        return Err(format!(
            "a user's robots share the user's rate limit; name `{owner}` instead, or limit an imported user of this \
             name through a group"
        ));
    }
    let invalid = || "the subject must be a user, a robot, `@GROUP`, `anonymous`, or `*` for the default".to_owned();
    is_subject(text).then(|| text.to_owned()).ok_or_else(invalid)
}

pub fn parse_burst(text: &str) -> Result<u32, String> {
    // Some generators of JSON write every number with a fraction.
    let whole = text.strip_suffix(".0").unwrap_or(text);
    let burst: u32 = whole.parse().map_err(|_| format!("expected a whole number from 1 to {BURST_MAX}"))?;
    check_burst(burst.into()).map(|()| burst)
}

/// Parses a bandwidth such as `200MB/s` or `1.5GiB/s` into bytes per second.
pub fn parse_bandwidth(text: &str) -> Result<u64, String> {
    let invalid = || "expected bytes per second with a unit, such as 200MB/s or 1.5GiB/s".to_owned();
    let (size, _) =
        text.split_once('/').filter(|(_, unit)| unit.trim().eq_ignore_ascii_case("s")).ok_or_else(invalid)?;
    // Sizes ignore case, but `Mb/s` usually means bits.
    if size.trim_end().ends_with('b') && size.contains(char::is_uppercase) {
        return Err(invalid());
    }
    let bytes = parse_size(size).map_err(|_| invalid())?;
    check_bandwidth(bytes).map(|()| bytes)
}

fn format_bandwidth(bytes_per_second: u64) -> String {
    format!("{}/s", exact_size(bytes_per_second))
}

fn check_burst(burst: u64) -> Result<(), String> {
    check_range("a burst", burst, 1..=u64::from(BURST_MAX), |burst| burst.to_string())
}

fn check_bandwidth(bytes_per_second: u64) -> Result<(), String> {
    check_range("a bandwidth", bytes_per_second, BANDWIDTH_MIN..=BANDWIDTH_MAX, format_bandwidth)
}

fn check_range(name: &str, value: u64, range: RangeInclusive<u64>, format: fn(u64) -> String) -> Result<(), String> {
    if range.contains(&value) {
        return Ok(());
    }
    Err(format!("{name} must be between {} and {}", format(*range.start()), format(*range.end())))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn requests(text: &str) -> RateLimit {
        RateLimit { requests: Some(Rate::parse(text).unwrap()), ..RateLimit::default() }
    }

    #[test]
    fn rates_are_printed_in_the_shortest_whole_unit() {
        for (text, printed) in [
            ("50/s", "50/s"),
            (" 100 / Minute ", "100/min"),
            ("200/h", "200/h"),
            ("120/m", "2/s"),
            ("0.1/s", "6/min"),
            ("1000000/s", "1000000/s"),
        ] {
            assert_eq!(Rate::parse(text).unwrap().to_string(), printed);
        }
    }

    #[test]
    fn zero_negative_absurd_and_unitless_values_are_refused() {
        for text in ["", "50", "/s", "0/s", "-1/s", "1e3/s", "inf/s", "1000001/s", "1.5/h", "5/d", "5/s/s", "1,000/s"] {
            assert!(Rate::parse(text).is_err(), "{text}");
        }
        for text in ["", "0", "-1", "1.5", "5/s", "1000001", "99999999999"] {
            assert!(parse_burst(text).is_err(), "{text}");
        }
        for text in ["", "200", "200MB", "200/s", "0MB/s", "-1MB/s", "999B/s", "2TB/s", "1GB/h", "1Gb/s", "1Gbit/s"] {
            assert!(parse_bandwidth(text).is_err(), "{text}");
        }
    }

    #[test]
    fn bandwidths_are_read_back() {
        for bytes in [BANDWIDTH_MIN, 1001, 3 << 29, 200_000_000, BANDWIDTH_MAX] {
            assert_eq!(parse_bandwidth(&format_bandwidth(bytes)), Ok(bytes));
        }
        assert_eq!(parse_bandwidth("200 mb/s"), Ok(200_000_000));
    }

    #[test]
    fn default_burst_fits_one_pull_at_a_slow_rate() {
        let bursts = ["1/h", "200/h", "1/s", "50/s", "1000/min"].map(|text| requests(text).request_burst());
        assert_eq!(bursts, [1, 10, 10, 50, 17]);
        assert_eq!(RateLimit { burst: Some(2), ..requests("50/s") }.request_burst(), 2);
    }

    #[test]
    fn settings_without_effect_are_refused() {
        assert!(RateLimit::default().check().is_ok());
        assert!(RateLimit { burst: Some(5), bandwidth: Some(BANDWIDTH_MIN), ..RateLimit::default() }.check().is_err());
        assert!(RateLimit { is_observed: true, ..RateLimit::default() }.check().is_err());
    }

    #[test]
    fn subject_cannot_be_a_users_robot() {
        for text in ["*", "anonymous", "@ci", "dev@example.com"] {
            assert_eq!(parse_subject(text).as_deref(), Ok(text));
        }
        for text in ["", "@", "@*", "a b", "net:10.0.0.0/8"] {
            assert!(parse_subject(text).is_err(), "{text}");
        }
        assert!(parse_subject("dev+ci").unwrap_err().contains("`dev`"));
    }
}
