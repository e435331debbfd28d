//! Encodes a page as its difference from the one that a browser already has.
//!
//! The markup is cut before rows, cards and figures. An update is a JSON array with one item per fragment: its text, or
//! its position in the previous update. The browser joins them, so a fragment need not be well-formed. The node keeps
//! only hashes between updates.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use itertools::Itertools;
use serde_json::Value;
use tokio::sync::mpsc;

const BOUNDARIES: [&str; 9] = ["<main", "<h1", "<section", "</section", "<tr", "<dl", "<g ", "<time", "</time"];
/// A longer tag, such as the outline of the map, is a fragment of its own.
const TAG_BYTES_MAX: usize = 1024;

/// Randomly keyed, so that a client cannot push content that collides with what it replaces.
static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::new);

/// `data` must not contain a line break.
pub(super) fn event(name: &str, data: &str) -> Bytes {
    format!("event: {name}\ndata: {data}\n\n").into()
}

pub(super) struct Fragments<'a> {
    texts: Vec<&'a str>,
    hashes: Arc<[u64]>,
    /// Encoded events by the previous page, which most subscribers have in common.
    events: Vec<(Arc<[u64]>, Bytes)>,
}

impl Fragments<'_> {
    pub(super) fn split(html: &str) -> Fragments<'_> {
        let mut cuts = vec![0];
        for (start, end) in html.match_indices('<').map(|(at, _)| at).chain([html.len()]).tuple_windows() {
            if end - start > TAG_BYTES_MAX {
                cuts.extend([start, end]);
            } else if BOUNDARIES.iter().any(|tag| html[start..].starts_with(tag)) {
                cuts.push(start);
            }
        }
        cuts.push(html.len());
        let texts: Vec<&str> = cuts.into_iter().dedup().tuple_windows().map(|(start, end)| &html[start..end]).collect();
        Fragments { hashes: texts.iter().map(|text| HASHER.hash_one(text)).collect(), texts, events: Vec::new() }
    }

    fn event_after(&mut self, previous: &Arc<[u64]>) -> Bytes {
        if *previous == self.hashes {
            return event("unchanged", "");
        }
        if let Some((_, encoded)) = self.events.iter().find(|(base, _)| base == previous) {
            return encoded.clone();
        }
        let positions: HashMap<&u64, usize> = previous.iter().zip(0..).collect();
        let encode = |(hash, &text)| positions.get(hash).map_or_else(|| Value::from(text), |&at| Value::from(at));
        let encoded = event("update", &Value::from_iter(self.hashes.iter().zip(&self.texts).map(encode)).to_string());
        self.events.push((Arc::clone(previous), encoded.clone()));
        encoded
    }
}

/// One stream, and the page that it was last sent.
pub(super) struct Subscriber {
    events: mpsc::Sender<Bytes>,
    sent: Arc<[u64]>,
}

impl Subscriber {
    pub(super) fn new() -> (Subscriber, mpsc::Receiver<Bytes>) {
        let (events, receiver) = mpsc::channel(1);
        (Subscriber { events, sent: Arc::default() }, receiver)
    }

    pub(super) fn is_open(&self) -> bool {
        !self.events.is_closed()
    }

    /// Skips a reader that has not taken the previous event. Its next update covers what it missed.
    pub(super) fn send(&mut self, page: &mut Fragments) {
        if let Ok(permit) = self.events.try_reserve() {
            permit.send(page.event_after(&self.sent));
            self.sent = Arc::clone(&page.hashes);
        }
    }

    /// A reader that misses the event learns the same when it reconnects.
    pub(super) fn log_out(self) {
        drop(self.events.try_send(event("logged-out", "")));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn second_event(first: &str, second: &str) -> Bytes {
        Fragments::split(second).event_after(&Fragments::split(first).hashes)
    }

    #[test]
    fn update_contains_only_new_fragments() {
        assert_eq!(second_event("<tr>a<tr>b", "<tr>new<tr>a<tr>b"), event("update", r#"["<tr>new",0,1]"#));
        assert_eq!(second_event("<tr>a", "<tr>a"), event("unchanged", ""));
    }

    #[test]
    fn long_tag_is_not_sent_again_when_its_neighbours_change() {
        let page = |text: &str| format!("{text}<path d=\"{}\"><b>{text}", "h1".repeat(TAG_BYTES_MAX));
        assert_eq!(second_event(&page("a"), &page("b")), event("update", r#"["b",1,"<b>b"]"#));
    }

    #[test]
    fn page_text_cannot_start_another_event() {
        assert_eq!(second_event("", "\n\nevent: logged-out"), event("update", r#"["\n\nevent: logged-out"]"#));
    }

    #[test]
    fn slow_reader_gets_one_merged_update() {
        let (mut subscriber, mut events) = Subscriber::new();
        for page in ["<tr>a", "<tr>a<tr>b", "<tr>a<tr>b<tr>c"] {
            subscriber.send(&mut Fragments::split(page));
        }
        assert_eq!(events.try_recv().unwrap(), event("update", r#"["<tr>a"]"#));
        subscriber.send(&mut Fragments::split("<tr>a<tr>c"));
        assert_eq!(events.try_recv().unwrap(), event("update", r#"[0,"<tr>c"]"#));
    }
}
