//! Decides which of two tags is newer, for the retention rule `last`.
//!
//! The log orders the pushes of clients. An import copies tags in any order, so only their dates can rank them. Where
//! neither says which tag is newer, neither displaces the other.

use std::collections::BTreeMap;

use domain::{RepositoryName, Revision, Tag};

use super::ApplyContext;
use crate::command::Ingest;
use crate::level::SAFE_DEFAULTS_LEVEL;
use crate::rows::{TagOrder, TagRow};
use crate::table::read::ReadState;
use crate::table::remote::ReadRemotes as _;
use crate::table::retention::RenewalRow;
use crate::table::{Error, space};

/// The revision of a tag's last push.
pub(crate) fn last_push(
    state: &impl ReadState,
    repository: &RepositoryName,
    tag: &Tag,
    row: &TagRow,
) -> Result<Revision, Error> {
    let renewal: Option<RenewalRow> = state.row(&space::tag_renewal(repository, tag))?;
    Ok(renewal.map_or(row.revision, |renewal| renewal.pushed))
}

/// What is known about the last push of a tag. Times are Unix times.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Age {
    /// A repeated push records no time, so it was later than `moved_ms`.
    Pushed {
        revision: Revision,
        moved_ms: u64,
        is_repeated: bool,
    },
    Dated {
        date_ms: u64,
        imported: Revision,
    },
    /// Imported below `SAFE_DEFAULTS_LEVEL`, when rows did not say whether their time is that of the source.
    Before {
        latest_ms: u64,
        imported: Revision,
    },
    Unknown,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Rank {
    pub(crate) age: Age,
    pub(crate) tag: Tag,
}

impl Rank {
    pub(crate) fn of(
        state: &impl ReadState,
        repository: &RepositoryName,
        tag: &Tag,
        row: &TagRow,
    ) -> Result<Rank, Error> {
        let revision = last_push(state, repository, tag, row)?;
        let is_repeated = revision != row.revision;
        let pushed = Age::Pushed { revision, moved_ms: row.at_ms, is_repeated };
        let age = match row.order {
            _ if is_repeated => pushed,
            TagOrder::Date => Age::Dated { date_ms: row.at_ms, imported: revision },
            TagOrder::Unknown => Age::Unknown,
            TagOrder::Log if Ingest::job_of(&row.actor).is_some() && state.is_level_active(SAFE_DEFAULTS_LEVEL)? => {
                Age::Before { latest_ms: row.at_ms, imported: revision }
            }
            TagOrder::Log | TagOrder::Replayed => pushed,
        };
        Ok(Rank { age, tag: tag.clone() })
    }

    /// Can be false in both directions.
    fn is_newer_than(&self, other: &Rank) -> bool {
        match (self.age, other.age) {
            (Age::Pushed { revision, .. }, Age::Pushed { revision: theirs, .. }) => {
                (revision, &self.tag) > (theirs, &other.tag)
            }
            (Age::Pushed { revision, moved_ms, is_repeated }, Age::Dated { date_ms, imported }) => {
                moved_ms > date_ms || (is_repeated && revision > imported)
            }
            (Age::Pushed { revision, .. }, Age::Before { imported, .. }) => revision > imported,
            (Age::Dated { date_ms, .. }, Age::Pushed { moved_ms, is_repeated, .. }) => {
                !is_repeated && date_ms > moved_ms
            }
            (
                Age::Dated { date_ms, .. },
                Age::Dated { date_ms: theirs, .. } | Age::Before { latest_ms: theirs, .. },
            ) => date_ms > theirs,
            (Age::Before { .. } | Age::Unknown, _) | (_, Age::Unknown) => false,
        }
    }

    /// True if `count` of `others` are newer. They must be distinct.
    pub(crate) fn is_displaced_by(&self, others: &[Rank], count: u32) -> bool {
        others.iter().filter(|other| other.is_newer_than(self)).count() >= count as usize
    }
}

/// Collects the newest of any number of tags.
#[derive(Default)]
pub(crate) struct Newest {
    count: usize,
    pushed: BTreeMap<(Revision, Tag), Rank>,
    dated: BTreeMap<(u64, Tag), Rank>,
}

impl Newest {
    pub(crate) fn new(count: usize) -> Newest {
        Newest { count, ..Newest::default() }
    }

    pub(crate) fn insert(&mut self, rank: Rank) {
        match rank.age {
            Age::Pushed { revision, .. } => drop(self.pushed.insert((revision, rank.tag.clone()), rank)),
            Age::Dated { date_ms, .. } => drop(self.dated.insert((date_ms, rank.tag.clone()), rank)),
            Age::Before { .. } | Age::Unknown => {}
        }
        if self.pushed.len() > self.count {
            self.pushed.pop_first();
        }
        if self.dated.len() > self.count {
            self.dated.pop_first();
        }
    }

    /// Newest first.
    pub(crate) fn finish(self) -> Vec<Rank> {
        let mut pushed = self.pushed.into_values().rev().peekable();
        let mut dated = self.dated.into_values().rev().peekable();
        let next = || {
            let is_next = |rank: &Rank| pushed.peek().is_none_or(|other| rank.is_newer_than(other));
            dated.next_if(is_next).or_else(|| pushed.next())
        };
        std::iter::from_fn(next).take(self.count).collect()
    }
}

impl ApplyContext<'_> {
    /// For a tag that the current command moves.
    pub(super) fn tag_order(&self) -> Result<TagOrder, Error> {
        Ok(match self.ingest().filter(|_| self.meta.format_level >= SAFE_DEFAULTS_LEVEL) {
            None | Some(Ingest::Cache { .. }) => TagOrder::Log,
            Some(Ingest::Fallback { .. } | Ingest::Import { source_ms: None, .. }) => TagOrder::Unknown,
            ingest if self.state.is_replay(ingest)? => TagOrder::Replayed,
            Some(Ingest::Import { .. }) => TagOrder::Date,
        })
    }
}
