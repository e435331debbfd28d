//! Drives a decommission on the leader. Other members first confirm the replicas that their rows list, in one scan of
//! all blobs. `apply` then checks the rows, and waits for last replicas. Those are verified as they are fetched.
//!
//! The scan also waits at a blob that would lose its usual number of replicas while a region of its placement is unable
//! to store it. `handoff` gives such a blob to a further stand-in.
//!
//! The scan has its own cursor. Pushes to the leaving member can rewind that of `apply`, so steps that waited for
//! other members would never reach the end.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use boxed::boxed;
use consensus::Origin;
use domain::injected::{Bug, is_active};
use domain::limits::DECOMMISSION_BLOBS_MAX;
use domain::{Digest, MemberId};
use futures_util::future::join_all;
use runtime::clock::{self, Instant};
use state::command::Command;
use state::outcome::{Outcome, Refusal};
use state::rows::{Decommission, Holder, ReplicaAccess};
use state::view::{Error, View};
use tracing::{debug, warn};

use super::confirmer::{Confirmer, Question};
use super::owners::{describe_wait, first_short_blob};
use super::{DeletionGuard, Pass, Scan};
use crate::context::cluster::blocking;
use crate::context::stand_ins::Outlook;
use crate::model::error::BoxError;
use crate::model::findings::ConfirmOptions;
use crate::peers::network;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Pause between pages, so that other proposals are not starved.
const PAGE_PAUSE: Duration = Duration::from_millis(20);
/// A scan stays valid for this many times its duration, and at least for the minimum.
const VALIDITY_PER_SCAN: u32 = 10;
const VALIDITY_MIN: Duration = Duration::from_secs(5);
const UPLOAD_WAIT_MAX: Duration = Duration::from_hours(1);
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// A member is excluded for the rest of the decommission, so one failed call must not be enough.
const PROBE_ATTEMPTS: u32 = 3;
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
const PROBE: ConfirmOptions = ConfirmOptions { deep: false, repair: false, shared: true };

/// A blob that the leaving member provides, and the other members that could provide it afterwards.
struct Handover {
    digest: Digest,
    size: u64,
    others: Vec<Holder>,
    /// The rows show the last replica, so `apply` waits for a fetch or aborts.
    is_last_by_rows: bool,
}

impl Handover {
    fn read(view: &View, leaving: MemberId, excluded: &[MemberId], digest: Digest) -> Result<Option<Self>, Error> {
        let Some(blob) = view.blob(&digest)? else { return Ok(None) };
        let (own, mut elsewhere): (Vec<_>, Vec<_>) =
            view.holders(&digest)?.into_iter().partition(|holder| holder.member == leaving);
        if own.iter().all(|holder| holder.access == ReplicaAccess::Shared) {
            return Ok(None);
        }
        elsewhere.retain(|holder| !excluded.contains(&holder.member));
        let is_last_by_rows = elsewhere.is_empty() && own.iter().any(|holder| holder.is_local_to(leaving));
        let mut others = Vec::new();
        for holder in elsewhere {
            // A member takes an object of a shared bucket over only if it is a target.
            if holder.access == ReplicaAccess::Local || view.is_target(holder.member, &digest)? {
                others.push(holder);
            }
        }
        Ok(Some(Handover { digest, size: blob.size, others, is_last_by_rows }))
    }

    /// Asks about the contents if a single replica would remain.
    fn sole_survivor(&self) -> Option<Question> {
        let owner = self.others.iter().find(|holder| holder.access == ReplicaAccess::Local)?;
        self.others.iter().all(|holder| holder.store == owner.store).then_some((owner.node, self.digest, self.size))
    }
}

/// Reads the blobs of one page that need confirmation, and the start of the next page.
fn read_page(
    view: &View,
    member: MemberId,
    excluded: &[MemberId],
    from: Option<Digest>,
) -> Result<(Vec<Handover>, Option<Digest>), Error> {
    let mut page = view.blobs_from(from.as_ref(), DECOMMISSION_BLOBS_MAX + 1)?;
    let next = if page.len() > DECOMMISSION_BLOBS_MAX { page.pop().map(|(digest, _)| digest) } else { None };
    let mut handovers = Vec::new();
    for (digest, blob) in page {
        if blob.references > 0 && !is_active(Bug::LeaveWithLast) {
            handovers.extend(Handover::read(view, member, excluded, digest)?.filter(|blob| !blob.is_last_by_rows));
        }
    }
    Ok((handovers, next))
}

/// This leader's scan for one decommission.
struct Confirmation {
    member: MemberId,
    /// The members whose replicas do not count, sorted.
    excluded: Vec<MemberId>,
    /// When the members' health was last checked.
    probed: Instant,
    started: Instant,
    next: Option<Digest>,
    /// Set once the scan is complete. A decommission that lasts longer needs a new scan.
    valid_until: Option<Instant>,
}

/// Since when this leader knows that a member is leaving, and therefore not ready.
struct Drain {
    member: MemberId,
    started: Instant,
    /// The unfinished uploads of the clients that were sent there. `None` while more can arrive.
    uploads: Option<BTreeSet<u64>>,
}

/// Runs until shutdown.
pub(crate) async fn run(guard: Arc<DeletionGuard>) {
    let work = async {
        let mut confirmation = None;
        let mut drain = None;
        loop {
            let mut pass = Pass::default();
            let result = guard.advance_decommission(&mut confirmation, &mut drain, &mut pass).await;
            let is_waiting = confirmation.is_none() || pass.should_retry;
            guard.publish(Scan::Decommission, pass);
            if let Err(error) = result {
                debug!(%error, "decommission step failed; will retry");
            }
            tokio::time::sleep(if is_waiting { POLL_INTERVAL } else { PAGE_PAUSE }).await;
        }
    };
    guard.context.tasks.token().run_until_cancelled(work).await;
}

impl DeletionGuard {
    /// Lists the members outside `skipped` whose replicas cannot be relied on, each with the cause.
    #[boxed]
    pub async fn unhealthy_members(&self, skipped: &[MemberId]) -> Result<Vec<(MemberId, String)>, Error> {
        let mut members: Vec<MemberId> =
            self.metadata.reads.local_view()?.members()?.iter().map(|row| row.id).collect();
        members.retain(|member| !skipped.contains(member));
        let probes = members.into_iter().map(|member| async move { Some((member, self.probe(member).await.err()?)) });
        Ok(join_all(probes).await.into_iter().flatten().collect())
    }

    async fn probe(&self, member: MemberId) -> Result<(), String> {
        let node = self.node_of(member).ok_or("it has no node")?;
        let mut result = Ok(());
        for attempt in 0..PROBE_ATTEMPTS {
            tokio::time::sleep(POLL_INTERVAL * attempt).await;
            let answer = tokio::time::timeout(PROBE_TIMEOUT, self.health.confirm_at(node, &[], PROBE)).await;
            result = answer.unwrap_or_else(|_| Err("it does not respond".to_owned())).map(drop);
            if result.is_ok() {
                break;
            }
        }
        result
    }

    /// Returns those of the blobs that `leaving` provides and no other member confirms. Changes nothing.
    #[boxed]
    pub async fn sole_replicas(
        &self,
        leaving: MemberId,
        excluded: Vec<MemberId>,
        digests: Vec<Digest>,
    ) -> Result<BTreeSet<Digest>, Error> {
        let view = self.metadata.reads.local_view()?;
        let read = move |digest| Handover::read(&view, leaving, &excluded, digest).transpose();
        let mut handovers: Vec<Handover> = blocking(move || digests.into_iter().filter_map(read).collect()).await?;
        self.drop_unconfirmed(&mut handovers, &mut Confirmer::default(), PROBE).await;
        Ok(handovers.iter().filter(|blob| blob.others.is_empty()).map(|blob| blob.digest).collect())
    }

    async fn drop_unconfirmed(&self, handovers: &mut [Handover], confirmer: &mut Confirmer, options: ConfirmOptions) {
        let mut questions = Vec::new();
        for blob in handovers.iter() {
            questions.extend(blob.others.iter().map(|holder| (holder.node, blob.digest, blob.size)));
        }
        let confirmed = confirmer.ask(&self.health, questions, options).await;
        for blob in handovers {
            blob.others.retain(|holder| confirmed.contains(&(holder.node, blob.digest)));
        }
    }

    /// Returns the digest and size of the first blob without a confirmed replica elsewhere. The members that were asked
    /// repair what they find missing or corrupt.
    async fn first_unconfirmed(
        &self,
        mut handovers: Vec<Handover>,
        confirmer: &mut Confirmer,
    ) -> Option<(Digest, u64)> {
        let options = ConfirmOptions { repair: true, ..PROBE };
        self.drop_unconfirmed(&mut handovers, confirmer, options).await;
        let questions =
            handovers.iter().take_while(|blob| !blob.others.is_empty()).filter_map(Handover::sole_survivor).collect();
        let intact = confirmer.ask(&self.health, questions, ConfirmOptions { deep: true, ..options }).await;
        let is_unconfirmed = |blob: &&Handover| {
            blob.others.is_empty()
                || blob.sole_survivor().is_some_and(|(node, ..)| !intact.contains(&(node, blob.digest)))
        };
        handovers.iter().find(is_unconfirmed).map(|blob| (blob.digest, blob.size))
    }

    /// Continues the previous scan, unless it has expired or relied on a member that no longer counts.
    async fn current_scan(
        &self,
        previous: Option<Confirmation>,
        member: MemberId,
        mut excluded: Vec<MemberId>,
    ) -> Result<Confirmation, Error> {
        let previous =
            previous.filter(|scan| scan.member == member && scan.valid_until.is_none_or(|until| clock::now() < until));
        let probed = previous.as_ref().map(|scan| scan.probed).filter(|at| clock::now() < *at + PROBE_INTERVAL);
        excluded.extend(previous.iter().flat_map(|scan| &scan.excluded));
        if probed.is_none() {
            let unhealthy = self.unhealthy_members(&[&excluded[..], &[member]].concat()).await?;
            excluded.extend(unhealthy.into_iter().map(|(member, _)| member));
        }
        let probed = probed.unwrap_or_else(clock::now);
        excluded.sort_unstable();
        excluded.dedup();
        Ok(match previous.filter(|scan| scan.excluded == excluded) {
            Some(scan) => Confirmation { probed, ..scan },
            None => Confirmation { member, excluded, probed, started: clock::now(), next: None, valid_until: None },
        })
    }

    async fn confirm_page(&self, scan: &mut Confirmation, pass: &mut Pass) -> Result<(), Error> {
        let view = self.metadata.reads.local_view()?;
        let Confirmation { member, next: from, .. } = *scan;
        let excluded = scan.excluded.clone();
        let unable = Outlook::read(&self.metadata, &view)?.obstacles(u64::MAX);
        let read = move || {
            let (handovers, next) = read_page(&view, member, &excluded, from)?;
            let digests = Vec::from_iter(handovers.iter().map(|blob| blob.digest));
            let short = first_short_blob(&view, member, &excluded, &unable, &digests)?;
            let wait = short.map(|digest| describe_wait(&view, member, &excluded, &digest)).transpose()?;
            Ok((handovers, next, wait))
        };
        let (handovers, next, wait) = blocking(read).await?;
        if wait.is_some() {
            pass.should_retry = true;
            pass.kept.leave_waits_for = wait;
            return Ok(());
        }
        scan.next = next;
        if let Some((blocker, size)) = self.first_unconfirmed(handovers, &mut pass.confirmer).await {
            scan.next = Some(blocker);
            let other = if self.has_siblings(member) { "member" } else { "region" };
            let cause =
                || format!("{} cannot leave until another {other} confirms {blocker}", self.member_name(member));
            pass.kept.defer(blocker, size, cause);
            pass.should_retry = true;
            pass.kept.leave_waits_for = Some(format!("another {other} to confirm its replica of {blocker}"));
        }
        if scan.next.is_none() {
            let now = clock::now();
            scan.valid_until = Some(now + VALIDITY_MIN.max((now - scan.started) * VALIDITY_PER_SCAN));
        }
        Ok(())
    }

    /// How long clients may still be sent to a member after it has become unready.
    fn drain_time(&self, member: MemberId) -> Result<Duration, Error> {
        let config = &self.context.config;
        let view = self.metadata.reads.local_view()?;
        let is_in_dns = !view.dns_member(member)?.registry.is_empty();
        let ttl_ms = view.dns_zone()?.filter(|_| is_in_dns).map_or(0, |zone| u64::from(zone.settings.ttl_s) * 1000);
        Ok(Duration::from_millis(config.leave_drain_ms.saturating_add(ttl_ms.min(config.leave_resolvers_ms_max))))
    }

    /// True once clients have had time to move, and those that came before have finished their uploads.
    async fn is_drained(&self, drain: &mut Drain) -> Result<bool, Error> {
        let drain_time = self.drain_time(drain.member)?;
        let Some(waited) = drain.started.elapsed().checked_sub(drain_time) else { return Ok(false) };
        let is_done =
            drain_time.is_zero() || waited > UPLOAD_WAIT_MAX || drain.uploads.as_ref().is_some_and(BTreeSet::is_empty);
        let Some(node) = self.node_of(drain.member).filter(|_| !is_done) else { return Ok(true) };
        let mut active = BTreeSet::from_iter(network::active_uploads(&self.context, node).await.unwrap_or_default());
        active.retain(|id| drain.uploads.as_ref().is_none_or(|earlier| earlier.contains(id)));
        Ok(drain.uploads.insert(active).is_empty())
    }

    /// Confirms one page, or proposes one step.
    async fn advance_decommission(
        &self,
        confirmation: &mut Option<Confirmation>,
        drain: &mut Option<Drain>,
        pass: &mut Pass,
    ) -> Result<(), BoxError> {
        let reads = &self.metadata.reads;
        let previous = confirmation.take();
        let previous_drain = drain.take();
        if !reads.quorum().is_leader || !reads.quorum().has_quorum {
            return Ok(());
        }
        let active = reads.local_view()?.members()?.into_iter().find_map(|row| Some((row.id, row.decommission?)));
        let Some((member, progress)) = active else { return Ok(()) };
        let new = Drain { member, started: clock::now(), uploads: None };
        if !self.is_drained(drain.insert(previous_drain.filter(|drain| drain.member == member).unwrap_or(new))).await? {
            let name = self.member_name(member);
            pass.kept.leave_waits_for = Some(format!("the clients of {name} to finish their uploads and move away"));
            return Ok(());
        }
        let scan = confirmation.insert(self.current_scan(previous, member, progress.unreachable).await?);
        if scan.valid_until.is_none() {
            return Ok(self.confirm_page(scan, pass).await?);
        }
        let unreachable = scan.excluded.clone();
        let progress = reads.local_view()?.member(member)?.and_then(|row| row.decommission);
        let Some(Decommission { next: from, .. }) = progress else { return Ok(()) };
        let blocker = reads.local_view()?.decommission_blocker(member, &unreachable)?;
        if let Some(blocker) = blocker {
            pass.kept.leave_waits_for = Some(describe_wait(&reads.local_view()?, member, &unreachable, &blocker)?);
            return Ok(());
        }
        let blobs = u32::try_from(DECOMMISSION_BLOBS_MAX)?;
        let command = Command::AdvanceDecommission { member, from, blobs, unreachable };
        let applied = self.metadata.writes.propose(Origin::system(), command).await?;
        if let Outcome::DecommissionAborted(reason) = applied.outcome {
            *confirmation = None;
            let first = if let Refusal::LastReplicas { digests, .. } = &reason { digests.first() } else { None };
            warn!(
                code = "region_leave_blocked",
                region = self.member_row(member).map(|row| row.region_name.to_string()),
                member = %self.member_name(member),
                %reason,
                first = first.map(Digest::to_string),
                "decommission cancelled because it would lose data"
            );
        }
        Ok(())
    }
}
