//! Passes this store's surplus and condemned replicas through the guard. The work is read from the state, so a node
//! that caught up from a snapshot misses nothing.

use std::sync::Arc;
use std::time::Duration;

use consensus::{Origin, WatchTopic};
use domain::injected::{Bug, is_active};
use domain::limits::REPORT_DIGESTS_MAX;
use domain::{Digest, Revision};
use runtime::{Backoff, clock};
use state::command::{Command, ReplicaRef};
use tracing::{debug, warn};

use super::confirmer::Candidate;
use super::decision::Reason;
use super::{Age, DeletionGuard, Pass, Scan};
use crate::context::cluster::blocking;
use crate::model::error::BoxError;

/// Releasing a replica changes about six rows.
const RELEASES_PER_COMMAND: usize = 128;
const RETRY_MIN: Duration = Duration::from_millis(200);
const RETRY_MAX: Duration = Duration::from_secs(4);
const IDLE_POLL: Duration = Duration::from_secs(30);

/// Waits until this process's `OpenStore` entry is applied, then runs until shutdown.
pub(crate) async fn run(guard: Arc<DeletionGuard>) {
    let work = async {
        guard.metadata.writes.wait_for_claim().await;
        guard.adopted.cancelled().await;
        tokio::join!(guard.repeat(Scan::Surplus), guard.repeat(Scan::Condemned));
    };
    guard.context.tasks.token().run_until_cancelled(work).await;
}

impl DeletionGuard {
    async fn repeat(&self, scan: Scan) {
        let mut changes = self.metadata.reads.watch(WatchTopic::Condemned);
        let since = if is_active(Bug::DeleteOnNews) { self.metadata.reads.quorum().applied } else { Revision(0) };
        let is_surplus = matches!(scan, Scan::Surplus);
        let mut backoff = Backoff::new(RETRY_MIN, RETRY_MAX);
        let mut deferred_before = Vec::new();
        loop {
            let started = clock::now();
            let mut pass = Pass::default();
            let result = if is_surplus {
                self.release_surplus(&mut pass).await
            } else {
                self.settle_all(since, &mut pass).await
            };
            let should_retry = pass.should_retry || result.is_err();
            // A peer that is one log entry behind does not confirm a new replica yet, which is not worth a warning.
            let is_lasting = pass.kept.deferred.examples.iter().any(|digest| deferred_before.contains(digest));
            deferred_before.clone_from(&pass.kept.deferred.examples);
            match result {
                Ok(()) if is_lasting || deferred_before.is_empty() => self.publish(scan, pass),
                Ok(()) => self.kept.lock()[scan as usize].held = pass.kept.held,
                Err(error) if error.is::<state::view::Error>() => {
                    warn!(code = "gc_sweep_failed", %error, "could not list replicas to delete; will retry");
                }
                Err(error) => debug!(%error, "could not delete replicas; will retry"),
            }
            if should_retry {
                // Rescanning many waiting replicas must not occupy a core.
                tokio::time::sleep((started.elapsed() * 4).clamp(RETRY_MIN, IDLE_POLL)).await;
            } else {
                backoff.reset();
            }
            tokio::select! {
                Ok(()) = changes.changed() => backoff.reset(),
                () = self.context.unrecorded.added.notified(), if !is_surplus && !should_retry => {}
                () = tokio::time::sleep(if should_retry { backoff.next_delay() } else { IDLE_POLL }) => {}
            }
        }
    }

    /// Settles the condemned replicas, and the unrecorded files that were queued.
    async fn settle_all(&self, since: Revision, pass: &mut Pass) -> Result<(), BoxError> {
        let store = self.context.blobs.store();
        let mut last = None;
        loop {
            let rows = self.metadata.reads.local_view()?.condemned_after(store, last, REPORT_DIGESTS_MAX)?;
            let Some(end) = rows.last() else { break };
            last = Some(ReplicaRef { digest: end.digest, replica: end.replica });
            let mut claims = Vec::new();
            for row in rows {
                let removal = self.context.blobs.claim_removal(row.digest, row.replica);
                pass.should_retry |= removal.is_none();
                claims.extend(removal.filter(|_| row.index > since).map(|removal| (removal, 0)));
            }
            self.settle(claims, Age::Settled, pass).await?;
        }
        let queued = self.context.unrecorded.take();
        for page in queued.chunks(REPORT_DIGESTS_MAX) {
            let claim = |file: &ReplicaRef| Some((self.context.blobs.claim_removal(file.digest, file.replica)?, 0));
            let claims = page.iter().filter_map(claim).collect();
            let result = self.settle(claims, Age::Settled, pass).await;
            result.inspect_err(|_| queued.iter().for_each(|file| self.context.unrecorded.push(*file)))?;
        }
        Ok(())
    }

    async fn release_surplus(&self, pass: &mut Pass) -> Result<(), BoxError> {
        let mut last = None;
        loop {
            let page = self.surplus_page(last).await?;
            let Some((end, _)) = page.last() else { return Ok(()) };
            last = Some(end.digest);
            let candidates: Vec<&Candidate> =
                page.iter().filter(|(file, _)| !self.was_found(file.replica)).map(|(_, blob)| blob).collect();
            let results = pass.confirmer.check(&self.health, &candidates, true).await;
            let mut claims = Vec::new();
            let mut replicas = Vec::new();
            for (file, blob) in &page {
                let result = results.get(&file.digest).copied().unwrap_or(Err(Reason::Restore));
                if let Err(Reason::NotFetched(owner)) = result {
                    pass.should_retry = true;
                    pass.kept.hold(owner, file.digest, blob.size);
                } else if let Err(reason) = result {
                    self.count_kept(pass, file.digest, blob.size, reason);
                } else if let Some(removal) = self.context.blobs.claim_removal(file.digest, file.replica) {
                    claims.push((removal, blob.size));
                    replicas.push(*file);
                } else {
                    pass.should_retry = true;
                }
            }
            if !replicas.is_empty() {
                let claim = self.metadata.writes.wait_for_claim().await;
                self.metadata.writes.propose(Origin::system(), Command::ReleaseReplicas { claim, replicas }).await?;
                self.settle(claims, Age::JustReleased, pass).await?;
            }
        }
    }

    async fn surplus_page(&self, last: Option<Digest>) -> Result<Vec<(ReplicaRef, Candidate)>, state::view::Error> {
        let view = self.metadata.reads.local_view()?;
        let store = self.context.blobs.store();
        let zones = self.metadata.reads.zones()?;
        let member = self.metadata.reads.identity().member;
        let read = move || {
            let mut page = Vec::new();
            for file in view.surplus(store, last.as_ref(), RELEASES_PER_COMMAND)? {
                let digest = file.digest;
                let (size, references) = view.blob(&digest)?.map_or((0, 0), |blob| (blob.size, blob.references));
                let mut remaining = view.remaining_replicas(&digest, store)?;
                // The departure of a region must not take the second replica with it, unless residency forbids that.
                if remaining.is_complete() && references > 0 && view.has_one_region_left(&digest)? {
                    let barred = view.barred_blobs(&zones, view.region_of(member)?, &[digest])?;
                    remaining.has_enough_targets = !barred.is_empty();
                }
                page.push((file, Candidate { digest, size, remaining }));
            }
            Ok(page)
        };
        blocking(read).await
    }
}
