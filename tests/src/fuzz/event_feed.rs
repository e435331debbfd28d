//! A page of another cluster's event feed, as an edge site reads it.

use domain::event::Watermark;
use domain::text::is_unprintable;
use serde_json::Value;
use upstream::{HistoryCheck, parse_feed_page};

const NAMESPACE: &str = "payments/";

pub fn check(bytes: &[u8]) {
    let Some(page) = parse_feed_page(bytes, NAMESPACE, None) else { return };
    let document: Value = serde_json::from_slice(bytes).expect("a page is JSON");
    assert!((1..=200).contains(&page.next.id.len()) && page.next.epoch.len() <= 200);
    assert!(page.unlisted_reason.len() <= 303 && !page.unlisted_reason.contains(is_unprintable));
    let sent = document["events"].as_array().expect("a page has events");
    assert!(page.needs_full_sync || sent.iter().all(|event| event["kind"] != "gap"));
    let mut names = sent.iter().filter_map(|event| event["repository"].as_str());
    for event in &page.events {
        let expected = format!("{NAMESPACE}{}", event.repository.as_str());
        assert!(names.any(|name| name == expected), "events keep their order and stay in the namespace");
    }

    let Some(HistoryCheck::Continues(mut seen)) = page.history else { return };
    assert_eq!(seen.event.parse::<Watermark>().map(|event| event.to_string()), Ok(seen.event.clone()));
    if document["lost"] == true {
        let reverted = parse_feed_page(bytes, NAMESPACE, Some(&seen));
        assert_eq!(reverted.and_then(|page| page.history), Some(HistoryCheck::EventsLost));
    }
    seen.incarnation.push('0');
    let restored = parse_feed_page(bytes, NAMESPACE, Some(&seen));
    assert_eq!(restored.and_then(|page| page.history), Some(HistoryCheck::OtherIncarnation));
}
