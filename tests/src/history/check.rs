//! The entry point of the history checker, and the pagination check.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::bounds::Bounds;
use super::event::{Event, ReadTarget, Request, ResponseDetail};
use super::model::ManifestCatalog;
use super::replay::{ReplayResult, replay};
use super::search::{AssumedWrites, Search, SearchResult};

/// Maximum number of findings reported by one replay.
const FINDINGS_MAX: usize = 8;

/// Statistics of a consistent history.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    /// Writes with their own position in the order.
    pub writes: usize,
    /// Puts that changed nothing.
    pub unchanged: usize,
    /// Reads that match the state at their revision.
    pub exact: usize,
    /// Responses without a revision that match some state during the request.
    pub between: usize,
    /// Writes with unknown outcome that must have been applied.
    pub assumed: usize,
    /// Paginated listings.
    pub listings: usize,
}

/// Responses that are inconsistent with every order that was tried.
#[derive(Clone, Debug)]
pub struct Contradiction {
    /// Descriptions of the first inconsistent responses.
    pub findings: Vec<String>,
    /// False if the search gave up before trying every placement of the writes with unknown outcome.
    pub is_certain: bool,
}

impl Contradiction {
    /// `remaining` holds the findings of the best order that the search found. They are the most useful, so they come
    /// first.
    fn new(mut remaining: Vec<String>, findings: Vec<String>, is_certain: bool) -> Contradiction {
        remaining.extend(findings);
        Contradiction { findings: remaining, is_certain }
    }
}

/// Searches for an order that explains every response.
///
/// The registry starts empty. A write with unknown outcome may have been applied at any time after it started, or
/// never.
pub fn check(contents: &Arc<ManifestCatalog>, events: &[Event]) -> Result<Summary, Contradiction> {
    let listings = check_pagination(events).map_err(|findings| Contradiction { findings, is_certain: true })?;
    let bounds = Bounds::from_events(events);
    let mut assumed = AssumedWrites::new();
    let mut result = replay(contents, events, &bounds, &assumed, FINDINGS_MAX);
    if let Some(first) = result.first.clone() {
        let findings = std::mem::take(&mut result.findings);
        match Search::new(contents, events, &bounds).run(&first) {
            SearchResult::Explained(better, writes) => (result, assumed) = (better, writes),
            SearchResult::Contradiction(remaining) => return Err(Contradiction::new(remaining, findings, true)),
            SearchResult::LimitReached(remaining) => return Err(Contradiction::new(remaining, findings, false)),
        }
    }
    let ReplayResult { findings: _, first: _, writes, unchanged, exact, between } = result;
    Ok(Summary { writes, unchanged, exact, between, assumed: assumed.values().map(Vec::len).sum(), listings })
}

/// Checks that each page of a listing continues from the previous one, that its revision is no older, and that no page
/// follows the last. Returns the number of listings.
///
/// The replay checks each page's content. Together, the two checks ensure that a tag that existed throughout is listed
/// exactly once, and one that never existed is not listed.
fn check_pagination(events: &[Event]) -> Result<usize, Vec<String>> {
    let mut listings: BTreeMap<u64, Vec<&Event>> = BTreeMap::new();
    for event in events {
        if let Request::Read(read) = &event.request
            && let ReadTarget::Tags { walk, .. } = &read.target
            && event.response().is_some_and(|response| response.status == 200)
        {
            listings.entry(*walk).or_default().push(event);
        }
    }
    let mut findings = Vec::new();
    for pages in listings.values_mut() {
        pages.sort_by_key(|page| page.start);
        for pair in pages.windows(2) {
            if let Err(reason) = check_next_page(pair[0], pair[1]) {
                findings.push(format!("{}\n    follows {}\n    {reason}", pair[1], pair[0]));
            }
        }
    }
    if findings.is_empty() { Ok(listings.len()) } else { Err(findings) }
}

fn check_next_page(page: &Event, next: &Event) -> Result<(), &'static str> {
    if next.revision() < page.revision() {
        return Err("the page has an older revision than the previous page");
    }
    let Some(ResponseDetail::Tags { tags, more: true }) = page.response().map(|response| &response.detail) else {
        return Err("the listing continues after its final page");
    };
    let Request::Read(read) = &next.request else { return Err("the next request of the listing is not a read") };
    match &read.target {
        ReadTarget::Tags { last, .. } if last.as_ref() == tags.last() => Ok(()),
        _ => Err("the page does not start where the previous one ended"),
    }
}
