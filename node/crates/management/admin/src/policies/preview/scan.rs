//! What a preview has found so far, and its limits.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use domain::RepositoryName;
use policy::RiskKind;
use proto::admin::{PlannedDeletion, PrefixEffect, Risk, TeamPolicy};
use runtime::clock::{self, Instant};
use state::view::{Error, View};

/// Maximum number of deletions, and of unprotected tags. It keeps the response within gRPC's message size.
pub(super) const ITEMS_MAX: usize = 3_000;
pub(super) const PAGE_SIZE: usize = 500;
const DURATION_MAX: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct Findings {
    pub(super) revision: u64,
    pub(super) warnings: Vec<String>,
    /// Beside those that follow from `deletions` and `unprotected`.
    pub(super) risks: Vec<Risk>,
    /// The change tags or restores images. As after a push, what rules delete later then needs no consent.
    pub(super) adds_images: bool,
    /// False if the change cannot affect what rules delete.
    pub(super) has_forecast: bool,
    pub(super) deletions: Vec<PlannedDeletion>,
    /// The bytes that each deleted manifest frees. Unlike `deletions`, this is not cut at [`ITEMS_MAX`].
    pub(super) freed: HashMap<PlannedDeletion, u64>,
    /// The repositories in which retention deletes tags, and no rule deletes their images.
    pub(super) keeping_untagged: BTreeSet<String>,
    /// Deployed images, each after its repository.
    pub(super) deployed: Vec<(String, String)>,
    /// Warnings about use that cannot be seen, each after a repository to which it applies.
    pub(super) unseen: BTreeSet<(String, String)>,
    pub(super) unprotected: Vec<String>,
    pub(super) effects: Vec<PrefixEffect>,
    /// What applies on each changed prefix afterwards.
    pub(super) effective: Vec<TeamPolicy>,
    /// The regions that changed placements list.
    pub(super) targets: BTreeSet<String>,
    pub(super) is_complete: bool,
    /// The preview stopped after it had found everything that needs consent.
    pub(super) lacks_later_deletions: bool,
    deadline: Option<Instant>,
}

impl Findings {
    pub(super) fn new(view: &View) -> Findings {
        let deadline = Some(clock::now() + DURATION_MAX);
        Findings { revision: view.revision().0, is_complete: true, deadline, ..Findings::default() }
    }

    /// Adds warnings that need consent.
    pub(super) fn add_risks(&mut self, kind: RiskKind, texts: impl IntoIterator<Item = String>) {
        for text in texts {
            self.risks.push(kind.of(&text));
            self.warnings.push(text);
        }
    }

    pub(super) fn retain_repositories(&mut self, is_shown: impl Fn(&str) -> bool) {
        self.deletions.retain(|deletion| is_shown(&deletion.repository));
        self.freed.retain(|deletion, _| is_shown(&deletion.repository));
        self.deployed.retain(|(repository, _)| is_shown(repository));
        self.unseen.retain(|(repository, _)| is_shown(repository));
        self.keeping_untagged.retain(|repository| is_shown(repository));
    }

    pub(super) fn freed_bytes(&self, is_due: bool) -> u64 {
        self.freed.iter().filter(|(deletion, _)| deletion.due == is_due).map(|(_, bytes)| bytes).sum()
    }

    /// Records that deletions are missing.
    pub(super) fn mark_incomplete(&mut self, has_all_due: bool) {
        if has_all_due && self.adds_images {
            self.lacks_later_deletions = true;
        } else {
            self.is_complete = false;
        }
    }

    pub(super) fn has_time(&self) -> bool {
        self.deadline.is_some_and(|deadline| clock::now() < deadline)
    }

    /// Call this only while work remains: without room or time, it marks the preview as incomplete.
    pub(super) fn may_continue(&mut self, is_within_limit: bool) -> bool {
        let may_continue = is_within_limit && self.has_time();
        self.is_complete &= may_continue;
        may_continue
    }

    pub(super) fn next_repository(
        &mut self,
        view: &View,
        prefix: &str,
        last: Option<&RepositoryName>,
    ) -> Result<Option<RepositoryName>, Error> {
        Ok(view.next_repository_under(prefix, last.map(RepositoryName::as_str))?.filter(|_| self.may_continue(true)))
    }
}

/// Leaves out the prefixes that are under another.
pub(super) fn outermost<'a>(prefixes: &BTreeSet<&'a str>) -> Vec<&'a str> {
    let is_nested = |prefix: &str| policy::ancestors(prefix).skip(1).any(|above| prefixes.contains(above));
    prefixes.iter().copied().filter(|prefix| !is_nested(prefix)).collect()
}
