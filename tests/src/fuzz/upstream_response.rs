//! Checks the parsers for the headers and bodies of remote registries.

use serde_json::{Value, json};
use upstream::parse::{self, Challenge, Descriptor};

/// Gives the input to every parser.
pub fn check(bytes: &[u8]) {
    check_body(bytes);
    if let Ok(text) = std::str::from_utf8(bytes) {
        check_header(text);
    }
}

fn check_header(text: &str) {
    for challenge in parse::challenges(text) {
        let Challenge::Bearer { realm, service, scope, error } = &challenge else { continue };
        let pairs = [("realm", realm), ("service", service), ("scope", scope), ("error", error)]
            .map(|(name, value)| format!("{name}=\"{}\"", value.replace('\\', "\\\\").replace('"', "\\\"")));
        assert_eq!(parse::challenges(&format!("Bearer {}", pairs.join(","))), [challenge]);
    }
    assert!(parse::next_link(text).is_none() || text.replace('\\', "").to_lowercase().contains("next"));
    if let Some(range) = parse::content_range(text) {
        assert!(range.first <= range.last && range.total.is_none_or(|total| range.last < total));
    }
    assert!(parse::rate_limit(text).is_none_or(|(count, _)| text.contains(&count.to_string())));
    if let Ok(url) = parse::registry_url(text) {
        assert!(url.root.username().is_empty() && url.root.query().is_none());
        assert_eq!(parse::registry_url(&url.to_string()), Ok(url));
    }
}

fn check_body(bytes: &[u8]) {
    let text = parse::error_text(bytes);
    assert!(text.len() <= 203 && !text.contains(domain::text::is_unprintable), "{text:?}");
    if let Some(token) = parse::token(bytes) {
        assert!(http::HeaderValue::try_from(token.value).is_ok() && (1..=3600).contains(&token.lifetime.as_secs()));
    }
    if let Some(entries) = parse::descriptors(bytes) {
        let index = json!({ "manifests": Vec::from_iter(entries.iter().map(Descriptor::to_json)) });
        assert_eq!(parse::descriptors(index.to_string().as_bytes()), Some(entries));
    }
    let listings = ["tags", "repositories"].map(|key| (key, parse::names(bytes, key)));
    let (paths, login) = (parse::gitlab_values(bytes, "path"), parse::helper_output(bytes));
    let mut filter = parse::NestedObjectFilter::default();
    let filtered: Vec<u8> = bytes.iter().copied().filter(|byte| filter.should_keep(*byte)).collect();
    let Ok(document) = serde_json::from_slice::<Value>(bytes) else { return };
    for (key, names) in listings {
        assert!(names.is_none() || parse::names(&filtered, key) == names);
        assert!(
            names.is_none_or(|names| document[key] == json!(names) || (names.is_empty() && document[key].is_null()))
        );
    }
    assert!(paths.is_none_or(|paths| document.as_array().map(Vec::len) == Some(paths.len())));
    assert!(login.is_none_or(|(name, secret)| document["Username"] == name && document["Secret"] == secret));
}
