//! Metadata reads at the requested consistency. "Not found" is only ever returned from a linearizable read.
//!
//! The other modules also use [`MetadataClient`] to propose commands and to build "unavailable" errors.

use std::time::Duration;

use consensus::{DiskFault, DivergenceStatus, OwnMember, ReadConsistency, ReadError};
use domain::injected::{Bug, is_active};
use domain::{RepositoryName, Revision};
use runtime::clock;
use state::outcome::{QuotaResource, Refusal};
use state::scope::{ReadScope, ReadTarget};
use state::view::{self, Freshness, View};

use crate::fault::{AsOf, ReadFault, Unavailable, WriteFault};
use crate::residency::Residency;

/// Timeout for an applied write to reach more regions than a majority, in multiples of the failover timeout.
const DURABILITY_TIMEOUT_FAILOVERS: u32 = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Consistency {
    /// Linearizable or 503.
    Strict,
    /// Read this node's applied state. "Not found" still requires a linearizable read.
    Local,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReadOptions {
    /// `Longshore-Consistency`.
    pub consistency: Option<Consistency>,
    /// `Longshore-Min-Revision`. The read waits a bounded time for this revision.
    pub min_revision: Option<Revision>,
    /// The revision of the previous page. It is untrusted client input, so the read never waits for it. A linearizable
    /// read is at least as new as any revision that was really served.
    pub after: Option<Revision>,
}

impl ReadOptions {
    /// The consistency level to request from `consensus`.
    pub(crate) fn level(&self) -> ReadConsistency {
        match self.consistency {
            Some(Consistency::Strict) => ReadConsistency::Linearizable,
            Some(Consistency::Local) => ReadConsistency::Local,
            None => ReadConsistency::Pull,
        }
    }

    /// The reads to try, in order. If the previous page is newer than `applied`, even the first attempt is linearizable
    /// and unscoped, which makes the node catch up.
    fn attempts<'a>(&self, target: ReadTarget<'a>, applied: Revision) -> [(ReadTarget<'a>, ReadConsistency); 2] {
        if self.after.is_some_and(|after| applied < after) {
            return [(ReadTarget::Everything, ReadConsistency::Linearizable); 2];
        }
        [(target, self.level()), (target, ReadConsistency::Linearizable)]
    }

    /// Requires state at least as new as the previous page.
    #[must_use]
    pub fn after(self, revision: Option<Revision>) -> Self {
        ReadOptions { after: revision, ..self }
    }

    /// Requires a linearizable read.
    #[must_use]
    pub fn strict(self) -> Self {
        ReadOptions { consistency: Some(Consistency::Strict), ..self }
    }
}

/// This node's position in the Raft log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Revisions {
    pub applied: Revision,
    /// The latest revision that this node knows to be committed.
    pub committed: Revision,
    /// The node has quorum contact, so `committed` is close to the true value.
    pub is_current: bool,
}

/// Access to the replicated metadata. Cheap to clone.
#[derive(Clone)]
pub struct MetadataClient {
    pub reads: consensus::Reads,
    pub writes: consensus::Writes,
    pub(crate) peers: consensus::PeerChannels,
    pub(crate) security: consensus::Security,
    pub residency: Residency,
    /// Longest time from a request's last byte to its response.
    pub(crate) response_max: Duration,
}

impl MetadataClient {
    pub fn new(metadata: &consensus::Handle, response_max: Duration) -> Self {
        let consensus::Handle { reads, writes, peers, security } = metadata.clone();
        let residency = Residency::new(reads.clone(), peers.clone());
        MetadataClient { reads, writes, peers, security, residency, response_max }
    }

    /// How long a request may wait for other nodes. It leaves time to commit and to return a specific error.
    pub(crate) fn wait_max(&self) -> Duration {
        self.response_max.saturating_sub(Duration::from_secs(4))
    }

    pub fn consensus(&self) -> consensus::Handle {
        let MetadataClient { reads, writes, peers, security, .. } = self.clone();
        consensus::Handle { reads, writes, peers, security }
    }

    /// The revision of the last change to the blocks.
    pub fn blocks_revision(&self) -> Result<Revision, ReadFault> {
        Ok(self.reads.local_view()?.blocks_revision()?)
    }

    pub(crate) fn member(&self) -> OwnMember {
        self.reads.own_member()
    }

    pub(crate) fn revisions(&self) -> Revisions {
        let quorum = self.reads.quorum();
        Revisions { applied: quorum.applied, committed: quorum.committed, is_current: quorum.has_quorum }
    }

    /// Builds an "unavailable" error from the member's current condition.
    pub(crate) fn unavailable(&self, detail: &str) -> Unavailable {
        // Do not blame the network for diverged state or a failed disk. `detail` explains those.
        let is_disk_healthy =
            !self.reads.has_stopped() && !self.reads.disk_fault().is_some_and(DiskFault::blocks_writes);
        let has_local_fault = self.reads.divergence_status() != DivergenceStatus::InSync || !is_disk_healthy;
        let is_partitioned = !self.reads.quorum().has_quorum && !has_local_fault;
        let OwnMember { name: member, is_plain, .. } = self.member();
        Unavailable { member, is_plain, is_partitioned, detail: detail.to_owned() }
    }

    /// Like [`WriteFault::from_refusal`], and names what fills a byte quota.
    pub(crate) fn explain(&self, refusal: &Refusal) -> WriteFault {
        let mut fault = WriteFault::from_refusal(refusal, &self.unavailable(""));
        if let (WriteFault::Quota(quota), Ok(view)) = (&mut fault, self.reads.local_view())
            && quota.resource == QuotaResource::Bytes
        {
            quota.cause = view.quota_cause(&quota.prefix, quota.used, quota.requested, quota.allowed);
        }
        fault
    }

    /// Returns a view in which every row has the requested consistency.
    pub(crate) async fn view(&self, level: ReadConsistency, min_revision: Option<Revision>) -> Result<View, ReadFault> {
        self.scoped_view(level, min_revision, &ReadScope::everything()).await
    }

    /// Returns a view in which `target` has the requested consistency. Under a read lease this does not wait for other
    /// writes, so the view's other rows and its revision may lack acknowledged ones.
    pub(crate) async fn view_of(
        &self,
        target: ReadTarget<'_>,
        level: ReadConsistency,
        min_revision: Option<Revision>,
    ) -> Result<View, ReadFault> {
        // Without a lease each view costs a round trip, so the first one must be enough.
        let is_leased = level != ReadConsistency::Local && self.reads.holds_read_lease();
        let mut scope = if is_leased { target.initial_scope() } else { ReadScope::everything() };
        loop {
            let view = self.scoped_view(level, min_revision, &scope).await?;
            if view.freshness() != Freshness::Linearizable || !target.widen(&mut scope, &view)? {
                return Ok(view);
            }
        }
    }

    async fn scoped_view(
        &self,
        level: ReadConsistency,
        min_revision: Option<Revision>,
        scope: &ReadScope,
    ) -> Result<View, ReadFault> {
        self.reads.scoped_view(level, min_revision, scope).await.map_err(|error| match error {
            ReadError::Unavailable { detail } => ReadFault::Unavailable(self.unavailable(&detail)),
            ReadError::State(error) => error.into(),
        })
    }

    /// Waits until a write meets the repository's durability policy. A committed write is already on a majority of the
    /// voters, so only stricter policies need to wait.
    pub(crate) async fn await_durable(
        &self,
        repository: &RepositoryName,
        revision: Revision,
    ) -> Result<(), WriteFault> {
        // The write is already applied, so a read error must not be reported as a definite failure.
        let required = self.writes.required_log_replicas(repository).map_err(|_| WriteFault::OutcomeUnknown)?;
        let Some(required) = required else { return Ok(()) };
        let deadline = clock::now() + (self.reads.failover_wait() * DURABILITY_TIMEOUT_FAILOVERS).min(self.wait_max());
        let result = self.writes.wait_for_log_replicas(revision, required, deadline).await;
        result.map_err(|have| WriteFault::NotYetDurable { revision, have, need: required.need })
    }

    /// Refuses a push to a read-only repository before any data is sent. The state machine has the final say.
    pub(crate) async fn check_writable(&self, repository: &RepositoryName) -> Result<(), WriteFault> {
        let refusal_in = |view: View| view.push_refusal(repository).ok().flatten();
        let Some(local) = self.reads.local_view().ok().and_then(refusal_in) else { return Ok(()) };
        // The local state may lack a cut-over that was already acknowledged.
        let refusal = self.view(ReadConsistency::Linearizable, None).await.map_or(Some(local), refusal_in);
        refusal.map_or(Ok(()), |refusal| Err(WriteFault::from_refusal(&refusal, &self.unavailable(""))))
    }

    /// The locally applied revision, which is only read when paginating.
    fn applied_revision_for(&self, options: ReadOptions) -> Result<Revision, ReadFault> {
        Ok(if options.after.is_some() { self.reads.local_view()?.revision() } else { Revision(0) })
    }

    /// Runs `find` at the requested consistency. A negative result is retried with a linearizable read. `find` runs on
    /// the blocking thread pool, because it may scan a page of rows. It must read nothing but `target`.
    pub(crate) async fn query_of<T, F>(
        &self,
        target: ReadTarget<'_>,
        options: ReadOptions,
        find: F,
    ) -> Result<(T, AsOf), ReadFault>
    where
        T: LookupResult + Send + 'static,
        F: Fn(&View) -> Result<T, view::Error> + Send + Sync + 'static,
    {
        let find = std::sync::Arc::new(find);
        for (target, level) in options.attempts(target, self.applied_revision_for(options)?) {
            let view = self.view_of(target, level, options.min_revision).await?;
            let (as_of, freshness, find) = (AsOf::from_view(&view), view.freshness(), find.clone());
            let result = blocking(move || find(&view)).await??;
            if can_return(&result, freshness) {
                return Ok((result, as_of));
            }
        }
        Err(self.linearizable_read_failed())
    }

    /// Like [`MetadataClient::query_of`], but runs inline. For point reads that take microseconds.
    pub(crate) async fn lookup_of<T, F>(
        &self,
        target: ReadTarget<'_>,
        options: ReadOptions,
        find: F,
    ) -> Result<(T, AsOf), ReadFault>
    where
        T: LookupResult,
        F: Fn(&View) -> Result<T, view::Error>,
    {
        self.lookup_with_view(target, options, find).await.map(|(result, view)| (result, AsOf::from_view(&view)))
    }

    /// Like [`MetadataClient::lookup_of`], but also returns the view so that the caller can read more of `target` at
    /// the same revision.
    pub(crate) async fn lookup_with_view<T, F>(
        &self,
        target: ReadTarget<'_>,
        options: ReadOptions,
        find: F,
    ) -> Result<(T, View), ReadFault>
    where
        T: LookupResult,
        F: Fn(&View) -> Result<T, view::Error>,
    {
        for (target, level) in options.attempts(target, self.applied_revision_for(options)?) {
            let view = self.view_of(target, level, options.min_revision).await?;
            let result = find(&view)?;
            if can_return(&result, view.freshness()) {
                return Ok((result, view));
            }
        }
        Err(self.linearizable_read_failed())
    }

    fn linearizable_read_failed(&self) -> ReadFault {
        ReadFault::Unavailable(self.unavailable("linearizable read failed"))
    }
}

pub(crate) trait LookupResult {
    /// True if something was found. A negative result requires a linearizable read.
    fn is_positive(&self) -> bool;
}

/// True if a result read at this freshness may be returned to the client.
fn can_return(result: &impl LookupResult, freshness: Freshness) -> bool {
    result.is_positive() || freshness == Freshness::Linearizable || is_active(Bug::DenyLocally)
}

impl<T> LookupResult for Option<T> {
    fn is_positive(&self) -> bool {
        self.is_some()
    }
}

/// Runs `work` on the blocking thread pool.
pub async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, ReadFault> {
    runtime::spawn_blocking(work).await.map_err(|error| ReadFault::Internal { detail: error.to_string() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strict_overrides_default_consistency() {
        let options =
            ReadOptions { min_revision: Some(Revision(5)), ..ReadOptions::default() }.after(Some(Revision(3)));
        assert_eq!((options.min_revision, options.after), (Some(Revision(5)), Some(Revision(3))));
        assert_eq!(options.level(), ReadConsistency::Pull);
        assert_eq!(options.strict().level(), ReadConsistency::Linearizable);
    }

    #[test]
    fn lagging_node_reads_next_page_linearizably() {
        let local = ReadOptions { consistency: Some(Consistency::Local), ..ReadOptions::default() };
        let target = ReadTarget::Catalog;
        let usual = [(target, ReadConsistency::Local), (target, ReadConsistency::Linearizable)];
        assert_eq!(local.attempts(target, Revision(0)), usual);
        let after = local.after(Some(Revision(7)));
        assert_eq!(after.attempts(target, Revision(6)), [(ReadTarget::Everything, ReadConsistency::Linearizable); 2]);
        assert_eq!(after.attempts(target, Revision(7)), usual);
    }
}
