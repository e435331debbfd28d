//! Collects confirmations from the nodes that hold the remaining replicas.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use domain::{Digest, NodeId};
use futures_util::future::join_all;
use state::view::RemainingReplicas;

use super::decision::{Reason, check_remaining};
use crate::health::ReplicaHealth;
use crate::model::findings::ConfirmOptions;

/// A node, and the digest and size of a blob that it should hold.
pub(super) type Question = (NodeId, Digest, u64);

/// A blob of which this store may give up a file.
pub(super) struct Candidate {
    pub(super) digest: Digest,
    pub(super) size: u64,
    pub(super) remaining: RemainingReplicas,
}

/// Confirmations are never remembered. Failures are, so that a pass waits for a frozen node only once.
#[derive(Default)]
pub(super) struct Confirmer {
    failures: BTreeMap<NodeId, String>,
}

impl Confirmer {
    pub(super) fn cause(&self, node: NodeId) -> &str {
        self.failures.get(&node).map_or("it is missing or corrupt", String::as_str)
    }

    /// Returns the replicas that were confirmed.
    pub(super) async fn ask(
        &mut self,
        health: &Arc<ReplicaHealth>,
        questions: Vec<Question>,
        options: ConfirmOptions,
    ) -> BTreeSet<(NodeId, Digest)> {
        let mut by_node: BTreeMap<NodeId, BTreeMap<Digest, u64>> = BTreeMap::new();
        for (node, digest, size) in questions {
            if !self.failures.contains_key(&node) {
                by_node.entry(node).or_default().insert(digest, size);
            }
        }
        let calls = by_node
            .into_iter()
            .map(|(node, blobs)| async move { (node, health.confirm_at(node, &Vec::from_iter(blobs), options).await) });
        let mut confirmed = BTreeSet::new();
        for (node, result) in join_all(calls).await {
            match result {
                Ok(digests) => confirmed.extend(digests.into_iter().map(|digest| (node, digest))),
                Err(cause) => drop(self.failures.insert(node, cause)),
            }
        }
        confirmed
    }

    /// Checks the remaining replicas of each candidate. With `deep`, the nodes also verify the contents, but only once
    /// all of a blob's files are known to exist.
    pub(super) async fn check(
        &mut self,
        health: &Arc<ReplicaHealth>,
        candidates: &[&Candidate],
        deep: bool,
    ) -> BTreeMap<Digest, Result<(), Reason>> {
        let mut results: BTreeMap<_, _> =
            candidates.iter().map(|blob| (blob.digest, check_remaining(&blob.remaining, |_| true))).collect();
        for deep in std::iter::once(false).chain(deep.then_some(true)) {
            let mut open = candidates.to_vec();
            open.retain(|blob| results.get(&blob.digest) == Some(&Ok(())));
            let mut questions = Vec::new();
            for Candidate { digest, size, remaining } in &open {
                questions.extend(remaining.targets.iter().filter_map(|(_, node)| Some(((*node)?, *digest, *size))));
            }
            let confirmed = self.ask(health, questions, ConfirmOptions { deep, repair: true, shared: false }).await;
            for Candidate { digest, remaining, .. } in open {
                results.insert(*digest, check_remaining(remaining, |node| confirmed.contains(&(node, *digest))));
            }
        }
        results
    }
}
