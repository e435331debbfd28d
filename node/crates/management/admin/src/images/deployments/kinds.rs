//! The kinds of Kubernetes objects behind a report. A kind that the reporter could not list keeps its entries.

use std::collections::{BTreeSet, HashMap, HashSet};

use crate::Error;
use crate::types::ReportDeploymentsRequest;

const KINDS_MAX: usize = 10_000;
const KIND_BYTES_MAX: usize = 320;
/// The pairs of a kind and a name in one report.
const PAIRS_MAX: usize = 1_500_000;
/// Every cluster runs these. An entry whose kinds are unknown may come from any of them.
const WORKLOADS: [&str; 7] = [
    "cronjobs.batch",
    "daemonsets.apps",
    "deployments.apps",
    "jobs.batch",
    "pods",
    "replicasets.apps",
    "statefulsets.apps",
];

#[derive(Default)]
pub(super) struct Kinds<'a> {
    /// By the position of a name in the report.
    of_name: HashMap<usize, Vec<&'a str>>,
    listed: HashSet<&'a str>,
    unlisted: HashSet<&'a str>,
    /// The format level lets an entry store its kinds.
    are_stored: bool,
}

impl<'a> Kinds<'a> {
    pub(super) fn parse(request: &'a ReportDeploymentsRequest, are_stored: bool) -> Result<Kinds<'a>, Error> {
        let listed = HashSet::from_iter(request.kinds.iter().map(|kind| kind.kind.as_str()));
        let unlisted = HashSet::from_iter(request.unlisted_kinds.iter().map(String::as_str));
        let is_valid = |kind: &&str| {
            (1..=KIND_BYTES_MAX).contains(&kind.len())
                && kind.chars().all(|char| char.is_ascii_alphanumeric() || "*.-".contains(char))
        };
        let pairs: usize = request.kinds.iter().map(|kind| kind.images.len()).sum();
        if listed.len() + unlisted.len() > KINDS_MAX || pairs > PAIRS_MAX || !listed.union(&unlisted).all(is_valid) {
            let message = format!("a report may have {KINDS_MAX} valid kinds, with {PAIRS_MAX} names in all");
            return Err(Error::invalid(message, "use names such as deployments.apps, and list fewer kinds"));
        }
        let mut of_name = HashMap::<_, Vec<_>>::new();
        for kind in request.kinds.iter().filter(|_| are_stored) {
            kind.images.iter().for_each(|at| of_name.entry(*at as usize).or_default().push(kind.kind.as_str()));
        }
        Ok(Kinds { of_name, listed, unlisted, are_stored })
    }

    /// The kinds of the names at these positions.
    pub(super) fn of_names(&self, positions: &[usize]) -> BTreeSet<&'a str> {
        positions.iter().filter_map(|position| self.of_name.get(position)).flatten().copied().collect()
    }

    fn is_unlisted(&self, kind: &str) -> bool {
        let group = format!("*.{}", kind.split_once('.').unwrap_or_default().1);
        !self.listed.contains(kind) && [kind, group.as_str(), "*"].iter().any(|name| self.unlisted.contains(name))
    }

    /// The unlisted kinds that may still name an entry which was stored with `kinds`.
    pub(super) fn unlisted_of<'b>(&self, kinds: &'b [String]) -> Vec<&'b str> {
        let known = if kinds.is_empty() { WORKLOADS.to_vec() } else { kinds.iter().map(String::as_str).collect() };
        known.into_iter().filter(|kind| !self.unlisted.is_empty() && self.is_unlisted(kind)).collect()
    }

    /// True if no entry may be released, because any of them could belong to an unlisted kind.
    pub(super) fn keeps_all(&self) -> bool {
        !self.are_stored && !self.unlisted.is_empty()
    }

    pub(super) fn are_stored(&self) -> bool {
        self.are_stored
    }
}
