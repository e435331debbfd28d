//! What the descriptions of commands share. They appear in audit records and in summaries of the log.

use crate::rows::{ExpiryRule, Retention};

/// Named values that describe a command.
pub(crate) type Details = Vec<(&'static str, String)>;

/// Formats the empty prefix as `*`.
pub(crate) fn prefix_or_all(prefix: &str) -> &str {
    if prefix.is_empty() { "*" } else { prefix }
}

/// Lists the rules that are set.
pub(crate) fn retention_details(retention: &Retention) -> Details {
    let Retention { last, pushed_ms, pulled_ms, matching, untagged_ms, size_bytes } = retention;
    let number = |value: Option<u64>| value.map(|value| value.to_string());
    let details = [
        ("retention", Some("set".to_owned())),
        ("last", number(last.map(u64::from))),
        ("pushed-ms", number(*pushed_ms)),
        ("pulled-ms", number(*pulled_ms)),
        ("matching", (!matching.is_empty()).then(|| matching.join(" "))),
        ("untagged-ms", number(*untagged_ms)),
        ("size-bytes", number(*size_bytes)),
    ];
    details.into_iter().filter_map(|(name, value)| Some((name, value?))).collect()
}

/// Lists each pattern with its age.
pub(crate) fn describe_expiry(rules: &[ExpiryRule]) -> String {
    let rules = Vec::from_iter(rules.iter().map(|rule| format!("{}={}ms", rule.pattern, rule.age_ms)));
    if rules.is_empty() { "none".to_owned() } else { rules.join(" ") }
}
