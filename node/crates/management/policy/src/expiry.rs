//! Expiry rules. Their text form is `PATTERN=AGE`, which a settings file also spells as a table.

use std::fmt;

use domain::Rejection;
use domain::limits::TAG_BYTES_MAX;
use domain::units::exact_duration;
use itertools::Itertools as _;
use proto::admin;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::rules::parse_period;

/// The state machine's limit for a list of globs.
const RULES_MAX: usize = 16;

/// Deletes the matching tags that were neither pushed nor used for this long, and the images that only they need.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ExpiryRule {
    /// A tag glob. If several patterns match a tag, the longest age counts.
    #[schemars(pattern("^[A-Za-z0-9_.*?-]{1,128}$"))]
    pub pattern: String,
    #[schemars(range(min = 1))]
    pub age_ms: u64,
}

impl ExpiryRule {
    /// Parses items such as `pr-*=7d`, or a single `none`. Returns the rules sorted by pattern.
    pub fn parse_list(items: &[String]) -> Result<Vec<Self>, String> {
        let items = Vec::from_iter(items.iter().flat_map(|item| item.split(',')).map(str::trim));
        if matches!(items[..], [only] if only.is_empty() || only.eq_ignore_ascii_case("none")) {
            return Ok(Vec::new());
        }
        let mut rules: Vec<Self> = items.into_iter().map(Self::parse).collect::<Result<_, _>>()?;
        rules.sort();
        Self::check_list(&rules)?;
        Ok(rules)
    }

    fn parse(text: &str) -> Result<Self, String> {
        let usage =
            || format!("`{text:.64}` is not an expiry rule; write PATTERN=AGE, such as pr-*=7d, or only `none`");
        let (pattern, age) = text.split_once('=').ok_or_else(usage)?;
        let age_ms = parse_period(age.trim()).map_err(|reason| format!("`{text:.64}`: {reason}"))?;
        Ok(ExpiryRule { pattern: pattern.trim().to_owned(), age_ms })
    }

    pub(crate) fn check_list(rules: &[Self]) -> Result<(), Rejection> {
        if rules.len() > RULES_MAX {
            let reason = format!("a policy can have at most {RULES_MAX} expiry rules");
            return Err(Rejection::new(reason, "combine patterns, or set rules on longer prefixes"));
        }
        rules.iter().try_for_each(Self::check)?;
        let Some(pattern) = rules.iter().map(|rule| &rule.pattern).duplicates().next() else { return Ok(()) };
        Err(Rejection::new(format!("the expiry pattern `{pattern}` is given twice"), "give each pattern one age"))
    }

    fn check(&self) -> Result<(), Rejection> {
        let ExpiryRule { pattern, age_ms } = self;
        if pattern.starts_with('!') {
            let hint = "give those tags a pattern with a longer age, or make them immutable";
            return Err(Rejection::new(format!("the expiry pattern `{pattern:.64}` cannot exclude tags"), hint));
        }
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_.-*?".contains(&byte);
        if pattern.is_empty() || pattern.len() > TAG_BYTES_MAX || !pattern.bytes().all(is_allowed) {
            let hint = format!("use up to {TAG_BYTES_MAX} letters, digits and _ . -, with * and ? as wildcards");
            return Err(Rejection::new(format!("`{pattern:.64}` is not a tag pattern"), hint));
        }
        if *age_ms == 0 {
            return Err(Rejection::new(format!("the expiry age of `{pattern}` is zero"), "use an age such as 7d"));
        }
        Ok(())
    }

    /// Converts a list to or from its form in the admin API.
    pub fn convert<A: Into<B>, B>(rules: Vec<A>) -> Vec<B> {
        rules.into_iter().map(Into::into).collect()
    }
}

impl fmt::Display for ExpiryRule {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}={}", self.pattern, exact_duration(self.age_ms))
    }
}

impl From<admin::ExpiryRule> for ExpiryRule {
    fn from(admin::ExpiryRule { pattern, age_ms }: admin::ExpiryRule) -> Self {
        Self { pattern, age_ms }
    }
}

impl From<ExpiryRule> for admin::ExpiryRule {
    fn from(ExpiryRule { pattern, age_ms }: ExpiryRule) -> Self {
        Self { pattern, age_ms }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(items: &[&str]) -> Result<String, String> {
        let rules = ExpiryRule::parse_list(&Vec::from_iter(items.iter().map(ToString::to_string)))?;
        Ok(rules.iter().join(" "))
    }

    #[test]
    fn rules_are_sorted_by_pattern() {
        assert_eq!(parse(&["pr-*=7d", "main-*=90d, a?=1h"]).unwrap(), "a?=1h main-*=90d pr-*=7d");
    }

    #[test]
    fn none_or_an_empty_value_clears_the_list() {
        for items in [&["none"][..], &[""], &[]] {
            assert_eq!(parse(items).unwrap(), "");
        }
    }

    #[test]
    fn ambiguous_or_invalid_rules_are_refused() {
        let too_many = (0..=RULES_MAX).map(|number| format!("t{number}=1d")).join(",");
        let too_long = format!("{}=1d", "a".repeat(TAG_BYTES_MAX + 1));
        for text in
            ["pr-*", "=7d", "a=", "a=0s", "a=7", "!a=1d", "a/b=1d", "a=1d,a=2d", "none,a=1d", &too_many, &too_long]
        {
            assert!(parse(&[text]).is_err(), "{text}");
        }
    }
}
