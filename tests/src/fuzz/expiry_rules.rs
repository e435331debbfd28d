//! Expiry rules, as `policy set --expire` and the console take them.

use policy::ExpiryRule;

use super::assert_short_message;

pub fn check(bytes: &[u8]) {
    let Ok(text) = str::from_utf8(bytes) else { return };
    let rules = match ExpiryRule::parse_list(&[text.to_owned()]) {
        Ok(rules) => rules,
        Err(message) => return assert_short_message(&message),
    };
    assert_eq!(rules.len(), text.matches('=').count(), "a rule was dropped");
    assert!(rules.is_sorted_by(|first, second| first.pattern < second.pattern), "a pattern has two ages");
    assert!(rules.iter().all(|rule| rule.age_ms > 0 && !rule.pattern.is_empty()));
    let written = Vec::from_iter(rules.iter().map(ExpiryRule::to_string));
    assert_eq!(ExpiryRule::parse_list(&written), Ok(rules));
}
