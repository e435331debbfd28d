//! Looks up manifests, tag lists and referrers at a source, once for the whole cluster.
//!
//! One node coordinates: the leader, or the first reachable member of the `--via` region. The others forward their
//! queries to it, and reuse each answer for as long as the coordinator does. A node that cannot reach the
//! coordinator asks the source itself. That costs a duplicate request but never correctness, because tags only move
//! by compare-and-set.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use consensus::{PeerChannels, Reads, Writes};
use domain::{Digest, RepositoryName};
use parking_lot::Mutex;
use runtime::{Tasks, clock};
use tokio::sync::Semaphore;

use crate::answer::{Answer, Found, Mode, Query};
use crate::blob::Blobs;
use crate::health::FailureKind;
use crate::source::Source;

mod copy;
mod fetch;
mod lists;
mod memo;
mod peer;
mod saved_tags;
mod wire;

use copy::parse;
pub(crate) use copy::parse_parts;
pub(crate) use fetch::signature_digests;
use memo::{Memo, Path, Pending, wait_for_slot};
use saved_tags::SavedTags;

/// How long a request without a cached copy waits. This leaves time to return a specific error.
pub(crate) const COLD_WAIT: Duration = Duration::from_secs(15);

pub(crate) struct Lookups {
    reads: Reads,
    writes: Writes,
    peers: PeerChannels,
    registry: registry::Handle,
    blobs: Blobs,
    tasks: Tasks,
    memo: Arc<Memo>,
    pub(crate) saved_tags: Arc<SavedTags>,
    /// Images that are being copied from the source of a cut-over.
    copying: Mutex<HashSet<(RepositoryName, Digest)>>,
    /// Shared by the walks of those images.
    manifest_slots: Arc<Semaphore>,
}

impl Lookups {
    pub(crate) fn new(metadata: &consensus::Handle, registry: registry::Handle, blobs: Blobs, tasks: Tasks) -> Self {
        let saved_tags = SavedTags::new(&metadata.reads);
        Lookups {
            reads: metadata.reads.clone(),
            writes: metadata.writes.clone(),
            peers: metadata.peers.clone(),
            registry,
            blobs,
            memo: Memo::new(saved_tags.clone(), tasks.clone()),
            saved_tags,
            tasks,
            copying: Mutex::default(),
            manifest_slots: Arc::new(Semaphore::new(copy::MANIFESTS_MAX)),
        }
    }

    /// The last answer that this node has seen, which may have expired.
    pub(crate) fn last_answer(&self, source: &Source, query: &Query) -> Option<Answer> {
        self.memo.get(source, query)
    }

    /// Brings the tag list from this node's disk into memory, if none is there.
    pub(crate) async fn load_tags(&self, source: &Source) {
        if self.memo.get(source, &Query::Tags).is_none_or(|answer| answer.found == Found::Unknown)
            && let Some(found) = self.saved_tags.load(source).await
        {
            self.memo.restore_tags(source, found);
        }
    }

    /// A caller that has a copy to serve passes a `timeout`, and does not wait at all during a backoff. The lookup
    /// continues after the timeout, so that a slow source still updates the cache.
    pub(crate) async fn ask(
        self: &Arc<Self>,
        source: &Source,
        query: &Query,
        mode: Mode,
        timeout: Option<Duration>,
    ) -> Answer {
        let asked = clock::now();
        let earlier = match self.memo.get(source, query) {
            Some(answer) if mode == Mode::Cached && asked < answer.expires => return answer,
            earlier => earlier,
        };
        if let Some(failure) = timeout.and_then(|_| source.backing_off()) {
            return Answer::failed(failure).or_earlier(earlier);
        }
        loop {
            let pending = self.start(source, query, mode);
            let started = pending.started;
            let deadline = timeout.map_or(asked + COLD_WAIT, |timeout| started + timeout).min(asked + COLD_WAIT);
            let Ok(answer) = tokio::time::timeout_at(deadline, pending.wait()).await else {
                // A long list is slow at a healthy source too.
                let is_news = deadline > asked && *query != Query::Tags;
                let failure = if is_news { source.record_timeout() } else { source.timeout_failure() };
                if is_news && matches!(query, Query::Manifest(_) | Query::Body(_)) {
                    source.back_off(&failure);
                }
                return Answer::failed(failure).or_earlier(earlier);
            };
            if is_recent_enough(&answer, started, asked) {
                return answer;
            }
        }
    }

    fn start(self: &Arc<Self>, source: &Source, query: &Query, mode: Mode) -> Pending {
        let nodes = self.coordinators(source);
        if nodes.is_empty() {
            return self.start_direct(source, query, mode);
        }
        let owned = (self.clone(), source.clone(), query.clone());
        let work = async move {
            let (lookups, source, query) = owned;
            let forwarded = match wait_for_slot(&source, &query).await {
                Ok(_slot) => Box::pin(lookups.forward(&nodes, &source, &query, mode)).await,
                Err(failure) => return Answer::failed(failure),
            };
            let Some(answer) = forwarded else {
                return lookups.ask_directly(&source, &query, mode).await;
            };
            match &answer.failure {
                // The leader's region may be the only one without a route to the source.
                Some(failure) if failure.kind == FailureKind::Unreachable && source.via().is_none() => {
                    return lookups.ask_directly(&source, &query, mode).await.or_earlier(Some(answer));
                }
                Some(_) => {}
                None => source.remote.health.lock().recover(&source.repository),
            }
            answer
        };
        self.memo.join(source, query, mode, Path::Forwarded, Box::pin(work))
    }

    fn start_direct(self: &Arc<Self>, source: &Source, query: &Query, mode: Mode) -> Pending {
        let owned = (self.clone(), source.clone(), query.clone());
        let work = async move {
            let (lookups, source, query) = owned;
            match wait_for_slot(&source, &query).await {
                Ok(_slot) => lookups.fetch(source.clone(), query.clone(), mode).await,
                Err(failure) => Answer::failed(failure),
            }
        };
        self.memo.join(source, query, mode, Path::Direct, Box::pin(work))
    }

    async fn ask_directly(self: &Arc<Self>, source: &Source, query: &Query, mode: Mode) -> Answer {
        let asked = clock::now();
        loop {
            let pending = self.start_direct(source, query, mode);
            let (started, answer) = (pending.started, pending.wait().await);
            if is_recent_enough(&answer, started, asked) {
                return answer;
            }
        }
    }
}

/// A lookup that was already running may have missed a push that preceded the request. The next one cannot.
fn is_recent_enough(answer: &Answer, started: clock::Instant, asked: clock::Instant) -> bool {
    answer.failure.is_some() || asked <= started.max(answer.expires)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn running_lookup_answers_later_requests_only_within_its_lifetime() {
        let (started, second) = (clock::now(), Duration::from_secs(1));
        let answer = |lifetime| Answer::new(Found::Missing, started + lifetime);
        assert!(is_recent_enough(&answer(Duration::ZERO), started, started));
        assert!(!is_recent_enough(&answer(Duration::ZERO), started, started + second));
        assert!(is_recent_enough(&answer(second * 2), started, started + second));
    }
}
