//! Proposes a manifest put and retries it after its blobs have replicated.

use std::time::Duration;

use blobs::handle::TenantId;
use boxed::boxed;
use consensus::{AppliedProposal, Origin, ProposeError};
use domain::role::robot_owner;
use domain::{Digest, RepositoryName, Revision};
use replication::handle::{DurabilityRequirement, DurabilityStatus, ResponseDeadline};
use runtime::Backoff;
use runtime::clock::{self, Instant};
use state::command::{Command, Precondition, PutManifest};
use state::outcome::{Outcome, Refusal};
use tokio_util::sync::CancellationToken;

use super::{Manifests, MissingReplicas, PutError, WaitPolicy, put_error};
use crate::fault::{self, ReadFault, WriteFault};
use crate::read::blocking;

/// Initial backoff when a put needs more than one durability wait.
const BACKOFF_INITIAL: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(2);
/// Maximum retries of an `If-Match: *` put whose tag moves concurrently.
const TAG_MOVE_RETRIES_MAX: u32 = 32;
/// A put may wait this long for replication, however long it was queued. The HTTP layer leaves it 3 s.
const REPLICATION_WAIT_MIN: Duration = Duration::from_secs(2);

/// The wait must end before the HTTP deadline, so that the client gets a 429 that it retries, and not a 504.
pub(super) fn replication_wait(wait_max: Duration, waited: Duration) -> Duration {
    wait_max.saturating_sub(waited).max(REPLICATION_WAIT_MIN).min(wait_max)
}

/// A user together with the user's robots, or the address of a client without an account.
fn tenant(origin: &Origin) -> TenantId {
    let name = state::access::client_name(&origin.actor).filter(|name| !name.is_empty());
    TenantId::of(name.map_or(origin.address.as_str(), |name| robot_owner(name).unwrap_or(name)))
}

/// A put, and how it is proposed.
#[derive(Clone)]
pub(crate) struct Attempt {
    pub(crate) origin: Origin,
    pub(crate) command: PutManifest,
    /// Any existing digest satisfies the precondition.
    pub(crate) matches_any: bool,
    pub(crate) wait_policy: WaitPolicy,
    /// Cancelled when the put has been submitted, before it commits.
    pub(crate) submitted: Option<CancellationToken>,
}

impl Manifests {
    /// Retries until the manifest's blobs meet the durability policy or the deadline passes. The time since `started`
    /// counts against the response deadline.
    pub(super) async fn propose_when_durable(
        &self,
        attempt: &mut Attempt,
        started: Instant,
    ) -> Result<Result<Revision, Refusal>, PutError> {
        let Attempt { origin, command, matches_any, wait_policy, submitted } = attempt;
        let repository = command.repository.clone();
        let deadline = clock::now() + self.durability_wait_max;
        let response = self.response_deadline(wait_policy, started);
        let mut backoff = Backoff::new(BACKOFF_INITIAL, BACKOFF_MAX);
        let (mut waits, mut moves) = (0, 0);
        loop {
            // A wait ends when the last replica report is in the log, and the put then follows that report without
            // waiting for its commit. If the state machine refuses that attempt, later ones rely on applied state.
            let predicted = if waits == 1 { None } else { self.predict_not_durable(origin, command).await? };
            let refusal = match predicted {
                Some(refusal) => refusal,
                None => {
                    let proposed = Command::PutManifest(Box::new(command.clone()));
                    match self.submit(origin.clone(), proposed, submitted.as_ref()).await {
                        Ok(applied) => {
                            // A restore cannot wait for regions that have yet to rejoin.
                            let is_replay = |view: state::View| view.is_replay(origin.ingest.as_ref());
                            if origin.ingest.is_none()
                                || !self.metadata.reads.local_view().and_then(is_replay).unwrap_or(false)
                            {
                                self.metadata.await_durable(&repository, applied.revision).await?;
                            }
                            let Outcome::ManifestPut { revision } = applied.outcome else {
                                return Ok(Ok(applied.revision));
                            };
                            return Ok(Ok(revision));
                        }
                        Err(error) => fault::extract_refusal(error, &self.metadata.unavailable(""))?,
                    }
                }
            };
            match refusal {
                Refusal::NotYetDurable { digests, have, need } => {
                    let (requirement, is_within_region) = self.durability_requirement(&repository)?;
                    let lack =
                        MissingReplicas { missing: digests.len(), have, need, is_within_region, causes: String::new() };
                    if !wait_policy.may_wait() {
                        return Err(PutError::NotDurable(lack));
                    }
                    if waits > 0 {
                        // The last wait succeeded but the state machine still refused, so back off.
                        tokio::time::sleep(backoff.next_delay()).await;
                    }
                    waits += 1;
                    self.wait_for_durability(tenant(origin), &digests, lack, requirement, &response, deadline).await?;
                }
                // The tag moved concurrently but still exists, which satisfies `If-Match: *`.
                Refusal::Precondition { current: Some(current) } if *matches_any => {
                    moves += 1;
                    if moves > TAG_MOVE_RETRIES_MAX {
                        return Err(WriteFault::Busy.into());
                    }
                    if let Some(Precondition::Matches(digests)) = &mut command.precondition {
                        digests.push(current);
                    }
                }
                other if self.restore_missing(&repository, &other, &response).await? => {}
                other => return Ok(Err(other)),
            }
        }
    }

    /// On the leader, the first poll of a proposal normally puts it in Raft's queue.
    #[boxed]
    async fn submit(
        &self,
        origin: Origin,
        command: Command,
        submitted: Option<&CancellationToken>,
    ) -> Result<AppliedProposal, ProposeError> {
        let signal = async { submitted.map(CancellationToken::cancel) };
        tokio::join!(biased; self.metadata.writes.propose(origin, command), signal).0
    }

    /// True if a refusal was only about blobs of the repository that a restore had not reached, and has now copied.
    #[boxed]
    pub(crate) async fn restore_missing(
        &self,
        repository: &RepositoryName,
        refusal: &Refusal,
        response: &ResponseDeadline,
    ) -> Result<bool, PutError> {
        let Refusal::UnknownDigests { digests } = refusal else { return Ok(false) };
        let is_linked = |digest: &Digest| {
            self.metadata.reads.local_view().and_then(|view| view.contains_blob(repository, digest)).unwrap_or(false)
        };
        if !self.metadata.reads.is_recovered() || !digests.iter().all(is_linked) {
            return Ok(false);
        }
        let mut restoring = std::pin::pin!(self.replication.restore_blobs(digests));
        while !response.is_due(clock::now()) {
            if let Ok(is_restored) = tokio::time::timeout(BACKOFF_INITIAL, &mut restoring).await {
                return Ok(is_restored);
            }
        }
        let causes = "they are being restored from the backup".to_owned();
        let lack = MissingReplicas { missing: digests.len(), have: 0, need: 1, is_within_region: false, causes };
        Err(PutError::Replicating(lack))
    }

    fn response_deadline(&self, wait_policy: &WaitPolicy, started: Instant) -> ResponseDeadline {
        let due = clock::now() + replication_wait(self.metadata.wait_max(), wait_policy.waited + started.elapsed());
        let push = wait_policy.push.clone();
        let is_extended = move || push.as_ref().is_some_and(|push| push.may_wait_longer() || push.claim_grace(due));
        ResponseDeadline::extended_while(due, is_extended)
    }

    /// Never waits. A put that would only have to wait for replication or a scan passes.
    pub(super) async fn dry_run_put(
        &self,
        origin: Origin,
        command: PutManifest,
        repository: &RepositoryName,
    ) -> Result<Revision, PutError> {
        if let Err(error) = self.metadata.writes.propose(origin, Command::PutManifest(Box::new(command))).await {
            let unavailable = self.metadata.unavailable("");
            let refusal = fault::extract_refusal(error, &unavailable)?;
            let may_pass = match &refusal {
                Refusal::Gated(denial) => self.gates.may_pass(denial, repository).await?,
                other => matches!(other, Refusal::NotYetDurable { .. }),
            };
            if !may_pass {
                return Err(put_error(refusal, repository, &self.metadata));
            }
        }
        Ok(self.metadata.revisions().applied)
    }

    /// Predicts from local state whether the put would be refused as not yet durable. The state machine still has the
    /// final say. The prediction avoids replicating the full manifest through the Raft log twice, and it lets a
    /// stand-in count only for a region that cannot take the blobs.
    async fn predict_not_durable(&self, origin: &Origin, command: &PutManifest) -> Result<Option<Refusal>, ReadFault> {
        let metadata = &self.metadata;
        // Without quorum the proposal fails fast with a better error. A single member has no replication to wait for.
        if !metadata.reads.quorum().has_quorum || metadata.reads.member_count()? < 2 {
            return Ok(None);
        }
        let view = metadata.reads.local_view()?;
        let (put, ingest, member) = (command.clone(), origin.ingest.clone(), metadata.reads.identity().member);
        let largest = command.children.iter().map(|child| child.size).max().unwrap_or(0);
        let unable = Vec::from_iter(self.replication.obstacles(&view, largest)?.into_keys());
        // This reads every child, every tag in the put and all existing tags of the manifest.
        let refusal = blocking(move || view.dry_run_ingest(&put, member, ingest.as_ref(), &unable)).await??;
        Ok(refusal.filter(|refusal| matches!(refusal, Refusal::NotYetDurable { .. })))
    }

    async fn wait_for_durability(
        &self,
        tenant: TenantId,
        digests: &[Digest],
        lack: MissingReplicas,
        requirement: DurabilityRequirement,
        response: &ResponseDeadline,
        deadline: Instant,
    ) -> Result<(), PutError> {
        let started = clock::now();
        if started >= deadline {
            return Err(PutError::NotDurable(lack));
        }
        let wait = self.replication.await_durable(tenant, digests, requirement.clone(), response.clone(), deadline);
        let status = wait.await;
        self.durability_waits.record(started.elapsed());
        match status {
            // The wait reports success, but the state machine does not agree yet.
            DurabilityStatus::Durable if response.is_due(started) => Err(PutError::Replicating(lack)),
            DurabilityStatus::Durable => Ok(()),
            DurabilityStatus::Replicating => Err(PutError::Replicating(lack)),
            DurabilityStatus::Stalled => {
                let causes = self.replication.explain_shortfall(digests.to_vec(), requirement).await;
                Err(PutError::NotDurable(MissingReplicas { causes, ..lack }))
            }
        }
    }

    /// Also returns whether the two-copy rule applies.
    fn durability_requirement(&self, repository: &RepositoryName) -> Result<(DurabilityRequirement, bool), ReadFault> {
        let view = self.metadata.reads.local_view()?;
        let requirement = DurabilityRequirement::of(&view, repository)?;
        let DurabilityRequirement { durability, placement, allows_stand_ins } = &requirement;
        let domains = view.failure_domains()?;
        let rule = if *allows_stand_ins {
            domains.with_stand_ins(*durability, placement, None, &|_| false)
        } else {
            domains.for_blobs(*durability, placement, None)
        };
        Ok((requirement, rule.is_within_region()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_in_a_queue_shortens_the_wait_for_replication() {
        let seconds = |wait_max, waited| replication_wait(Duration::from_secs(wait_max), Duration::from_secs(waited));
        assert_eq!([0, 10, 15].map(|waited| seconds(15, waited).as_secs()), [15, 5, 2]);
        assert_eq!(seconds(1, 0).as_secs(), 1);
    }
}
