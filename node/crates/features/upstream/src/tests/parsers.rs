//! Properties of the parsers.

use proptest::prelude::*;
use serde_json::{Value, json};

use super::{Duration, digest};
use crate::parse::{self, Challenge, ContentRange, Descriptor};

fn quoted(text: &str) -> String {
    format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\""))
}

fn bytes(value: Value) -> Vec<u8> {
    value.to_string().into_bytes()
}

proptest! {
    #[test]
    fn challenges_round_trip(realm in "[ -~]{1,30}", scope in "[ -~]{0,30}", gap in " {0,2}") {
        let parameters = format!("Scope{gap}={gap}{},{gap}realm={},service=a", quoted(&scope), quoted(&realm));
        let bearer = Challenge::Bearer { realm, scope, service: "a".into(), error: String::new() };
        let header = format!("Negotiate, bEarer {parameters},, Basic realm=b");
        prop_assert_eq!(parse::challenges(&header), [bearer, Challenge::Basic]);
    }

    #[test]
    fn next_link_is_found_among_others(target in "[a-z/?=&,;\"]{1,30}", title in "[ -~]{0,30}") {
        let header = format!("</a>; title={}; rel=prev, <{target}>; rel=\"last next\"", quoted(&title));
        prop_assert_eq!(parse::next_link(&header), Some(&*target));
    }

    #[test]
    fn content_range_must_be_ordered(first in 0..5u64, last in 0..5u64, total in 0..5u64) {
        let expected = (first <= last && last < total).then_some(ContentRange { first, last, total: Some(total) });
        prop_assert_eq!(parse::content_range(&format!("bytes {first}-{last}/{total}")), expected);
    }

    #[test]
    fn rate_limit_round_trips(count: u64, seconds: u32) {
        let window = Some(Duration::from_secs(seconds.into()));
        prop_assert_eq!(parse::rate_limit(&format!("{count};w={seconds}")), Some((count, window)));
    }

    #[test]
    fn token_is_a_header_value_with_a_bounded_lifetime(value in "[a-z\r\n é]{0,6}", seconds: i64) {
        let token = parse::token(&bytes(json!({ "token": value, "expires_in": seconds })));
        prop_assert_eq!(token.is_some(), !value.is_empty() && value.bytes().all(|byte| byte.is_ascii_lowercase()));
        prop_assert!(token.is_none_or(|token| (1..=3600).contains(&token.lifetime.as_secs())));
    }

    #[test]
    fn error_text_is_short_and_printable(message in "(?s).{0,300}") {
        let text = parse::error_text(&bytes(json!({ "errors": [{ "code": "DENIED", "message": message }] })));
        prop_assert!(text.starts_with("DENIED") && text.len() <= 203 && !text.contains(domain::text::is_unprintable));
    }

    #[test]
    fn json_bodies_round_trip(text in ".{1,20}", size: u64) {
        let expected = Some(vec![text.clone()]);
        prop_assert_eq!(&parse::names(&bytes(json!({ "tags": [text] })), "tags"), &expected);
        prop_assert_eq!(&parse::gitlab_values(&bytes(json!([{ "path": text }])), "path"), &expected);
        let output = bytes(json!({ "Username": "ci", "Secret": text }));
        prop_assert_eq!(parse::helper_output(&output), Some(("ci".into(), text.clone())));
        let (artifact_type, annotations) = (Some(text.clone()), Some(json!({ "a": text })));
        let entry = Descriptor { digest: digest(b""), media_type: text, size, artifact_type, annotations };
        prop_assert_eq!(parse::descriptors(&bytes(json!({ "manifests": [entry.to_json()] }))), Some(vec![entry]));
    }

    #[test]
    fn normalized_url_is_stable(text in "(https?://)?[a-cA.]{0,3}example.com(:443|:5000)?(/v2|/|/team){0,4}") {
        if let Ok(url) = parse::registry_url(&text) {
            prop_assert_eq!(parse::registry_url(&url.to_string()), Ok(url));
        }
    }
}

#[test]
fn invalid_urls_are_refused_without_being_repeated() {
    for text in ["", "/srv/s3cret", "ftp://s3cret", "https://ci:s3cret@example.com", "example.com?s3cret", "a/B"] {
        assert!(!parse::registry_url(text).unwrap_err().message.contains("s3cret"), "{text}");
    }
}

#[test]
fn retry_after_may_have_a_fraction_or_a_unit() {
    let millis = |text| parse::retry_after(text).map(|delay| delay.as_millis());
    assert_eq!(["2", "0.5", "1.5s", "250ms"].map(millis), [2000, 500, 1500, 250].map(Some));
    assert_eq!(["", "-1", "NaN", "inf", "soon"].map(millis), [None; 5]);
}

#[test]
fn other_json_is_not_an_empty_listing() {
    for body in ["{}", r#"["a"]"#, r#"{"errors":[]}"#, r#"{"tags":7}"#] {
        assert_eq!(parse::names(body.as_bytes(), "tags"), None, "{body}");
    }
    assert_eq!(parse::names(br#"{"tags":null}"#, "tags"), Some(Vec::new()));
}
