//! Finds the newest pulls that match a query. There is no index, so a search reads segments from the newest on, until
//! it has enough pulls or its time is up. All calls block.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashSet};

use domain::Digest;

use crate::entry::{Position, Pull};
use crate::frame::{self, Period};
use crate::store::{Removal, Snapshot};

/// Matches the pulls of any of the digests in any repository, and those that asked for the tag.
#[derive(Clone, Debug, Default)]
pub struct Image {
    pub digests: HashSet<Digest>,
    /// A repository and a tag.
    pub tag: Option<(String, String)>,
}

#[derive(Clone, Debug, Default)]
pub struct Query {
    /// The empty prefix covers every repository.
    pub prefixes: Vec<String>,
    pub image: Option<Image>,
    pub account: Option<String>,
    pub since_ms: u64,
    pub before: Option<Position>,
    pub limit: usize,
}

impl Query {
    fn matches(&self, position: Position, pull: &Pull<&str>) -> bool {
        let covers = |prefix: &String| {
            let rest = pull.repository.strip_prefix(prefix.as_str());
            prefix.is_empty() || rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
        };
        let is_image = |image: &Image| {
            image.digests.contains(&pull.digest)
                || image.tag.as_ref().is_some_and(|(repository, tag)| repository == pull.repository && tag == pull.tag)
        };
        position.at_ms >= self.since_ms
            && self.before.is_none_or(|before| position < before)
            && self.account.as_ref().is_none_or(|account| account == pull.account)
            && self.prefixes.iter().any(covers)
            && self.image.as_ref().is_none_or(is_image)
    }
}

#[derive(Debug, Default)]
pub struct Found {
    /// Newest first.
    pub pulls: Vec<(Position, Pull<String>)>,
    /// The value of `before` that continues the search. `None` if it has ended.
    pub next: Option<Position>,
    /// Pulls before this time may be missing from the log.
    pub complete_since_ms: u64,
    /// By node id.
    pub removals: BTreeMap<u64, Removal>,
}

struct Search<'a> {
    query: &'a Query,
    /// One more than the limit, which shows that there is a next page.
    newest: BTreeMap<Position, Pull<String>>,
}

impl Search<'_> {
    /// Older pulls cannot be in the result.
    fn oldest_wanted(&self) -> Position {
        let last = self.newest.first_key_value().filter(|_| self.newest.len() > self.query.limit);
        last.map_or(Position { at_ms: self.query.since_ms, number: 0 }, |(position, _)| *position)
    }

    fn should_read(&self, period: Period) -> bool {
        period.newest_ms >= self.oldest_wanted().at_ms
            && self.query.before.is_none_or(|before| Position { at_ms: period.oldest_ms, number: 0 } < before)
    }

    /// False if a part of the file is corrupt.
    fn read_file(&mut self, file: &[u8]) -> bool {
        let (frames, intact_bytes) = frame::split(file);
        let mut is_intact = !file.is_empty() && intact_bytes == file.len();
        for frame in frames.iter().rev() {
            if self.should_read(frame.period) {
                is_intact &= frame.decompress().and_then(|pulls| self.read_pulls(&pulls)).is_some();
            }
        }
        is_intact
    }

    fn read_pulls(&mut self, mut pulls: &[u8]) -> Option<()> {
        let mut matching = Vec::new();
        while !pulls.is_empty() {
            let (position, pull) = Pull::decode(&mut pulls)?;
            matching.extend(self.query.matches(position, &pull).then_some((position, pull)));
        }
        for (position, pull) in matching.into_iter().rev() {
            if position >= self.oldest_wanted() {
                self.newest.insert(position, pull.into_owned());
            }
            if self.newest.len() > self.query.limit + 1 {
                self.newest.pop_first();
            }
        }
        Some(())
    }
}

pub(crate) fn search(snapshot: Snapshot, query: &Query, is_time_up: impl Fn() -> bool) -> Found {
    let Snapshot { current, current_period, mut segments, mut coverage } = snapshot;
    let mut search = Search { query, newest: BTreeMap::new() };
    if let Some(period) = current_period
        && search.should_read(period)
        && !search.read_file(&current)
    {
        coverage.lose_until(period.newest_ms);
    }
    segments.sort_by_key(|segment| Reverse(segment.period.newest_ms));
    let mut next = None;
    let mut has_read_segment = false;
    for segment in segments {
        if !search.should_read(segment.period) {
            continue;
        }
        let after_segment = Position { at_ms: segment.period.newest_ms.saturating_add(1), number: 0 };
        // The next search must start further back than this one.
        if has_read_segment && query.before.is_none_or(|before| after_segment < before) && is_time_up() {
            next = Some(after_segment);
            break;
        }
        has_read_segment = true;
        if !std::fs::read(&segment.path).is_ok_and(|file| search.read_file(&file)) {
            coverage.lose_until(segment.period.newest_ms);
        }
    }
    let mut pulls = Vec::from_iter(search.newest.into_iter().rev().filter(|(position, _)| Some(*position) >= next));
    if pulls.len() > query.limit {
        pulls.truncate(query.limit);
        next = pulls.last().map(|(position, _)| *position);
    }
    Found { pulls, next, complete_since_ms: coverage.complete_since_ms, removals: coverage.removals }
}
