//! The counts and problems of a running pass. A problem is stored as a row whose value is its reason.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use domain::reference::image_name;
use proto::admin::RemoteProblem;
use runtime::clock::Instant;
use state::View;
use state::rows::ImportJob;

use crate::progress::{Counts, Position};

/// Problems that are listed per kind. Further ones are only counted.
pub(crate) const LISTED_MAX: usize = 1000;
const CHANGES_LISTED_MAX: usize = 100;
const REASON_BYTES_MAX: usize = 600;
const NOTICE_BYTES_MAX: usize = 1000;
const NOTICES_MAX: usize = 10;
/// Keeps the rows of a verification apart from those of a pass that have the same kind.
const VERIFIED: &str = "verified-";

#[derive(Clone, Copy, Debug, PartialEq, Eq, derive_more::Display)]
#[display(rename_all = "kebab-case")]
pub(crate) enum ProblemKind {
    Failed,
    /// A local push or deletion takes precedence over the source.
    Conflict,
    Difference,
    /// An imported tag that the source no longer has, in a job that does not prune.
    Extra,
    /// The source lists a tag or referrer, but answers that it does not exist.
    Unavailable,
    /// The same, found by a verification.
    VerifiedUnavailable,
    /// A verification could not read the source's side.
    Unchecked,
}

impl ProblemKind {
    pub(crate) const OF_PASS: &[ProblemKind] = &[ProblemKind::Failed, ProblemKind::Conflict, ProblemKind::Unavailable];
    pub(crate) const OF_VERIFICATION: &[ProblemKind] =
        &[ProblemKind::Difference, ProblemKind::Extra, ProblemKind::VerifiedUnavailable, ProblemKind::Unchecked];

    /// Names may be invalid ones from the source. Escaping keeps the separator out of them.
    fn key(self, repository: &str, reference: &str) -> String {
        format!("{self}\t{}\t{}", printable(repository, 255), printable(reference, 135))
    }

    fn count(self, counts: &mut Counts) -> &mut u64 {
        match self {
            ProblemKind::Failed => &mut counts.failed,
            ProblemKind::Conflict => &mut counts.conflicts,
            ProblemKind::Difference => &mut counts.differences,
            ProblemKind::Extra => &mut counts.extra,
            ProblemKind::Unavailable | ProblemKind::VerifiedUnavailable => &mut counts.unavailable,
            ProblemKind::Unchecked => &mut counts.unchecked,
        }
    }
}

/// Reasons by key.
pub(crate) type Problems = BTreeMap<String, String>;

#[derive(Clone, Debug, Default)]
pub(crate) struct Tally {
    pub(crate) counts: Counts,
    pub(crate) problems: Problems,
    /// The differences that the last verification has listed.
    pub(crate) last_differences: Arc<Problems>,
    /// The items that count as [`Counts::waived`].
    pub(crate) waivers: Vec<String>,
    pub(crate) checkpoint: Option<Position>,
    /// This worker's share of the pass, including unfinished downloads.
    pub(crate) images_visited: u64,
    pub(crate) bytes_received: u64,
    /// An interrupted download has kept new bytes.
    pub(crate) has_resumable_progress: bool,
    /// The visited images that the source lists but does not serve.
    pub(crate) images_unavailable: u64,
    /// Remarks on the whole pass. Those of a verification name what it does not compare.
    pub(crate) notices: Vec<String>,
    /// The source's projects that the pass skips.
    pub(crate) proxy_caches: BTreeSet<String>,
    pub(crate) has_referrers_api: bool,
    /// Why a step waits, and until when.
    pub(crate) waiting: Option<(String, Instant)>,
    /// The first of the existing tags and manifests that a dry run would move or delete, and their number.
    pub(crate) changes: Vec<String>,
    pub(crate) change_count: usize,
}

impl Tally {
    pub(crate) fn announce(&mut self, change: std::fmt::Arguments<'_>) {
        self.change_count += 1;
        if self.changes.len() < CHANGES_LISTED_MAX {
            self.changes.push(format!("the import {change}"));
        }
    }

    pub(crate) fn note(&mut self, text: &str) {
        let text = printable(text, NOTICE_BYTES_MAX);
        if self.notices.len() < NOTICES_MAX && !self.notices.contains(&text) {
            self.notices.push(text);
        }
    }

    /// Keeps only the first reason for `subject`.
    pub(crate) fn note_once(&mut self, subject: &str, reason: &str) {
        if !self.notices.iter().any(|notice| notice.starts_with(subject)) {
            self.note(&format!("{subject}: {reason}"));
        }
    }

    pub(crate) fn describe_changes(&self) -> Vec<String> {
        let unlisted = self.change_count - self.changes.len();
        let more = (unlisted > 0).then(|| format!("the import moves or deletes {unlisted} more"));
        self.changes.iter().cloned().chain(more).collect()
    }

    pub(crate) fn report(&mut self, kind: ProblemKind, repository: &str, reference: &str, reason: &str) {
        let (key, count) = (kind.key(repository, reference), kind.count(&mut self.counts));
        if let Entry::Vacant(entry) = self.problems.entry(key) {
            *count += 1;
            if *count <= LISTED_MAX as u64 {
                entry.insert(printable(reason, REASON_BYTES_MAX));
            }
            if matches!(kind, ProblemKind::Difference | ProblemKind::Unchecked) {
                self.counts.waived += u64::from(self.waivers.contains(&image_name(repository, reference)));
            }
        }
    }

    pub(crate) fn was_different(&self, repository: &str, reference: &str) -> bool {
        self.last_differences.contains_key(&ProblemKind::Difference.key(repository, reference))
    }

    pub(crate) fn is_listed(&self, kind: ProblemKind, repository: &str, reference: &str) -> bool {
        self.problems.contains_key(&kind.key(repository, reference))
    }

    /// The references in a repository that have failed or are in conflict.
    pub(crate) fn unsettled(&self, repository: &str) -> Vec<String> {
        let mut references = Vec::new();
        for kind in [ProblemKind::Failed, ProblemKind::Conflict] {
            let prefix = kind.key(repository, "");
            let keys = self.problems.range(prefix.clone()..).map_while(|(key, _)| key.strip_prefix(prefix.as_str()));
            references.extend(keys.map(str::to_owned));
        }
        references
    }

    /// Withdraws a failure that an earlier attempt of this pass reported.
    pub(crate) fn withdraw(&mut self, repository: &str, reference: &str) {
        for kind in [ProblemKind::Failed, ProblemKind::Unavailable] {
            let count = kind.count(&mut self.counts);
            if *count > 0 && self.problems.remove(&kind.key(repository, reference)).is_some() {
                *count -= 1;
            }
        }
    }
}

pub(crate) fn printable(text: &str, bytes_max: usize) -> String {
    let escaped = domain::text::escape(text);
    escaped[..escaped.floor_char_boundary(bytes_max)].to_owned()
}

pub(crate) fn load(view: &View, job: &ImportJob, kinds: &[ProblemKind]) -> Result<Problems, state::view::Error> {
    let mut problems = Problems::new();
    for kind in kinds.iter().map(ProblemKind::to_string) {
        let rows = view.import_problems(job, Some(&kind), 2 * LISTED_MAX)?.into_iter();
        let rows = rows.take_while(|(key, _)| key.starts_with(&kind));
        problems.extend(rows.map(|(key, reason)| (key, String::from_utf8_lossy(&reason).into_owned())));
    }
    Ok(problems)
}

/// Lists the problems that need action first.
pub(crate) fn to_messages(problems: Problems) -> Vec<RemoteProblem> {
    let to_message = |(key, reason): (String, String)| {
        let mut parts = key.strip_prefix(VERIFIED).unwrap_or(&key).split('\t');
        let [kind, repository, reference] = std::array::from_fn(|_| parts.next().unwrap_or_default().to_owned());
        RemoteProblem { repository, reference, kind, reason }
    };
    let mut messages: Vec<_> = problems.into_iter().map(to_message).collect();
    messages.sort_by_key(|problem| problem.kind == ProblemKind::Conflict.to_string());
    messages.truncate(LISTED_MAX);
    messages
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn problems_beyond_the_limit_are_only_counted() {
        let mut tally = Tally::default();
        (0..1500).for_each(|number| tally.report(ProblemKind::Failed, "app", &number.to_string(), "broken"));
        assert_eq!((tally.counts.failed, tally.problems.len()), (1500, LISTED_MAX));
    }

    #[test]
    fn text_from_the_source_is_escaped_and_bounded() {
        let mut tally = Tally::default();
        tally.report(ProblemKind::Failed, "a\tb", "v\n1", &"é".repeat(5000));
        let problem = &to_messages(tally.problems)[0];
        assert_eq!((&*problem.repository, &*problem.reference, problem.reason.len()), ("a\\tb", "v\\n1", 600));
    }
}
