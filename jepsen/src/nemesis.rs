//! Injects and heals faults. [`plan`] decides the schedule, and the other modules implement the faults.

mod disk;
mod dns_failover;
mod leases;
mod members;
mod plan;
mod process;
mod replicas;
mod siblings;
mod store;
mod targeted;

use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::MutexGuard;
use tokio::time::Instant;

pub(crate) use self::dns_failover::configure_dns;
pub(crate) use self::plan::Plan;

use self::plan::{Period, PlannedFault};
use crate::canary::Canary;
use crate::coverage::{Goal, Progress};
use crate::fault::FaultSpec;
use crate::journal::{Fault, FaultKind, Injection};
use crate::link::{Link, Pair};
use crate::partition::Partition;
use crate::testbed::{Member, Node, Testbed};
use crate::tool;

/// An error means that the fault could not be healed, which invalidates the run.
type InjectionResult = Result<Injection, String>;

/// The longest that the main phase is extended. A period that has begun by then is completed.
const EXTENSION_MAX: Duration = Duration::from_secs(600);

/// Follows the plan until the run's clock reaches `until` nanoseconds. All faults are healed on return.
pub(crate) async fn run_plan(testbed: &Testbed, canary: &Canary, plan: &mut Plan, until: u64) -> Result<(), String> {
    let remaining = || Duration::from_nanos(until.saturating_sub(testbed.recorder.clock().now()));
    while !remaining().is_zero()
        && let Some(period) = plan.next()
    {
        if period.faults.is_empty() {
            tokio::time::sleep(Duration::from_millis(period.length_ms).min(remaining())).await;
        } else {
            run_period(testbed, canary, &period).await?;
        }
    }
    Ok(())
}

/// Continues the plan until `goal` is reached, an invariant is broken, or [`EXTENSION_MAX`] has passed.
///
/// Faults continue even if only samples are missing, because samples from a healthy cluster would prove less.
pub(crate) async fn extend(
    testbed: &Testbed,
    canary: &Canary,
    plan: &mut Plan,
    goal: &Goal,
    progress: &Progress,
) -> Result<(), String> {
    let shortfall = || testbed.recorder.shortfall(goal, progress);
    let is_decided = || shortfall().is_empty() || testbed.recorder.has_findings();
    if is_decided() {
        return Ok(());
    }
    println!("extending the main phase by up to {} s: {}", EXTENSION_MAX.as_secs(), shortfall());
    let started = Instant::now();
    while !is_decided() && started.elapsed() < EXTENSION_MAX {
        let period = plan.next_for(&shortfall());
        if period.faults.is_empty() {
            let decided = async || is_decided().then_some(()).ok_or_else(String::new);
            tool::until(Duration::from_millis(period.length_ms), decided).await.ok();
        } else {
            run_period(testbed, canary, &period).await?;
        }
    }
    let (seconds, missing) = (started.elapsed().as_secs(), shortfall());
    let still = if missing.is_empty() { String::new() } else { format!("; still missing: {missing}") };
    println!("extended the main phase by {seconds} s{still}");
    Ok(())
}

/// Injects and heals the faults of one period. Waits for the victims to recover, so that the next period does not
/// exceed the fault budget.
async fn run_period(testbed: &Testbed, canary: &Canary, period: &Period) -> Result<(), String> {
    let leader = testbed.leader().await;
    let faults = period.faults.iter().map(|planned| run_fault(testbed, canary, planned, leader));
    join_all(faults).await.into_iter().collect::<Result<(), String>>()?;
    testbed.await_recovery().await;
    if period.faults.iter().any(|planned| planned.kind.changes_members()) {
        canary.measure_backfill(testbed, "backfill after a membership change").await;
    }
    if period.faults.iter().any(|planned| matches!(planned.kind, FaultSpec::Partition(_))) {
        canary.measure_convergence(testbed, "convergence after a partition").await;
    }
    Ok(())
}

/// Maps a rank to a member index by swapping the leader with member 0.
fn member_of(rank: usize, leader: usize) -> usize {
    match rank {
        0 => leader,
        _ if rank == leader => 0,
        _ => rank,
    }
}

/// The targets and parameters of a fault that is being injected.
struct FaultContext<'a> {
    testbed: &'a Testbed,
    canary: &'a Canary,
    victims: Vec<usize>,
    length: Duration,
    seed: u64,
}

impl<'a> FaultContext<'a> {
    fn members(&self) -> impl Iterator<Item = &'a Member> {
        self.victims.iter().map(|member| &self.testbed.members[*member])
    }

    /// The indexes of all other members.
    fn survivors(&self) -> Vec<usize> {
        (0..self.testbed.members.len()).filter(|member| !self.victims.contains(member)).collect()
    }

    /// Locks the victims' nodes. Locking in member order prevents deadlock between concurrent faults.
    async fn lock_victims(&self) -> Vec<(&'a Member, MutexGuard<'a, Node>)> {
        let mut sorted = self.victims.clone();
        sorted.sort_unstable();
        let mut guards = Vec::new();
        for member in sorted {
            let member = &self.testbed.members[member];
            guards.push((member, member.node.lock().await));
        }
        guards
    }

    /// Skips a fault that this machine cannot inject. The run can then no longer count as held.
    fn skip_unsupported(&self, kind: FaultSpec, reason: String) -> Injection {
        self.testbed.recorder.record_unsupported(kind, &reason);
        Injection::Skipped(reason)
    }

    async fn wait_duration(&self) {
        tokio::time::sleep(self.length).await;
    }

    async fn impair_links(&self, pairs: Vec<Pair>, impairment: Link) -> InjectionResult {
        let _imposed = self.testbed.wan.impair(pairs, impairment);
        self.wait_duration().await;
        Ok(Injection::Done)
    }

    async fn inject(&self, kind: FaultSpec) -> InjectionResult {
        let members = self.testbed.members.len();
        match kind {
            FaultSpec::Partition(partition) => {
                self.impair_links(
                    partition.pairs(&self.victims, members),
                    Link { is_partitioned: true, ..Link::default() },
                )
                .await
            }
            FaultSpec::DegradedLinks(degradation) => {
                let mut pairs = Partition::Outbound.pairs(&self.victims, members);
                pairs.extend(Partition::Inbound.pairs(&self.victims, members));
                self.impair_links(pairs, degradation.link()).await
            }
            FaultSpec::Flap => leases::flap(self).await,
            FaultSpec::IsolateHolder(partition) => leases::isolate_holder(self, partition).await,
            FaultSpec::PauseHolder => leases::pause_holder(self).await,
            FaultSpec::TransferWithoutHolder => leases::transfer_without_holder(self).await,
            FaultSpec::Kill => process::kill(self).await,
            FaultSpec::Pause => process::pause(self).await,
            FaultSpec::Restart => process::restart(self).await,
            FaultSpec::RollingRestart => process::rolling_restart(self).await,
            FaultSpec::CpuStarvation => process::starve_cpu(self).await,
            FaultSpec::ClockSkew => process::skew_clock(self).await,
            FaultSpec::PowerLoss => disk::power_loss(self).await,
            FaultSpec::DiskFull(part) => disk::fill(self, part).await,
            FaultSpec::DiskSlow(part) => disk::throttle(self, part).await,
            FaultSpec::DiskStalled(part) => disk::stall(self, part).await,
            FaultSpec::DiskErrors(part) => disk::fail_io(self, part).await,
            FaultSpec::Unmounted => disk::start_unmounted(self).await,
            FaultSpec::CorruptMetadata(table) => disk::corrupt_metadata(self, table).await,
            FaultSpec::BitRot => disk::corrupt_blobs(self, false).await,
            FaultSpec::LostFiles => disk::corrupt_blobs(self, true).await,
            FaultSpec::Replace => members::replace(self).await,
            FaultSpec::Leave | FaultSpec::SiblingLeave => members::leave(self).await,
            FaultSpec::Zone(failure) => siblings::fail_zone(self, failure).await,
            FaultSpec::PartitionWithDurabilityTwo => siblings::partition_with_durability_two(self).await,
            FaultSpec::TransferLeader => members::transfer(self).await,
            FaultSpec::RotateKeys => members::rotate(self).await,
            FaultSpec::Destroy => members::destroy(self).await,
            FaultSpec::RemoveNeededVoter => targeted::remove_needed_voter(self).await,
            FaultSpec::PartitionWithDurabilityAll => targeted::partition_with_durability_all(self).await,
            FaultSpec::RestoreOldState => targeted::restore_old_state(self).await,
            FaultSpec::StallLeaderDisk => targeted::stall_leader_disk(self).await,
            FaultSpec::LargeManifest => targeted::put_large_manifest(self).await,
            FaultSpec::StaleLeader => targeted::resume_stale_leader(self).await,
            FaultSpec::CorruptManifest => targeted::corrupt_manifest(self).await,
            FaultSpec::LeaveWithLastReplica => replicas::leave_with_last_replica(self).await,
            FaultSpec::ChangePlacement => replicas::change_placement(self).await,
            FaultSpec::LostFilesThenSync => replicas::delete_files_and_sync(self).await,
            FaultSpec::Store(fault) => store::fail_intermittently(self, fault).await,
            FaultSpec::StoreDuringUpload(fault) => store::fail_during_upload(self, fault).await,
            FaultSpec::LateDeletions => store::delay_deletions(self).await,
            FaultSpec::StoreKilled => store::kill_server(self).await,
            FaultSpec::StoreBitFlips => store::flip_bits(self).await,
            FaultSpec::SharedBucketLoss => store::delete_from_shared_bucket(self).await,
            FaultSpec::DnsFailover(kind) => dns_failover::inject_and_check(self, *kind).await,
        }
    }
}

/// The indexes of the members that a fault hits.
async fn choose_victims(testbed: &Testbed, planned: &PlannedFault, leader: usize) -> Vec<usize> {
    let layout = testbed.layout;
    let drawn: Vec<usize> = planned.victims.iter().map(|rank| member_of(*rank, leader)).collect();
    let victims = match planned.kind {
        kind if kind.destroys_data() => vec![testbed.data_loss_victim()],
        // A drifting clock cannot jump, so the first member with a steady clock takes its place.
        FaultSpec::ClockSkew => drawn.into_iter().map(|member| member.max(testbed.fast_clocks)).collect(),
        FaultSpec::Zone(_) => {
            layout.one_per_region(drawn[0], &testbed.voters().await.unwrap_or_default(), planned.seed)
        }
        FaultSpec::PartitionWithDurabilityTwo => {
            layout.outside_majority_region(&testbed.voters().await.unwrap_or_default())
        }
        _ => drawn,
    };
    if planned.kind.journal_kind() == FaultKind::RegionLoss { layout.with_siblings(&victims) } else { victims }
}

async fn run_fault(
    testbed: &Testbed,
    canary: &Canary,
    planned: &PlannedFault,
    leader: Option<usize>,
) -> Result<(), String> {
    tokio::time::sleep(Duration::from_millis(planned.delay_ms)).await;
    let PlannedFault { kind, seed, .. } = *planned;
    let victims = choose_victims(testbed, planned, leader.unwrap_or(0)).await;
    let begin = testbed.recorder.clock().now();
    let context = FaultContext { testbed, canary, victims, length: Duration::from_millis(planned.length_ms), seed };
    let disables_leader = kind.forces_election() && leader.is_some_and(|leader| context.victims.contains(&leader));
    let survivors = context.survivors();
    let can_fail_over = disables_leader && survivors.len() > testbed.members.len() / 2;
    let failover = async {
        if can_fail_over {
            canary.measure_failover(testbed, &survivors, kind.name()).await;
        }
    };
    let (result, ()) = tokio::join!(context.inject(kind), failover);
    let span = testbed.recorder.span(kind.name(), begin);
    let members = context.members().map(|member| member.name.to_owned()).collect();
    let failed = result.as_ref().err().cloned();
    let outcome = result.unwrap_or_else(Injection::Unknown);
    testbed.recorder.record_fault(Fault { span, kind: kind.journal_kind(), members, outcome });
    failed.map_or(Ok(()), |error| Err(format!("failed to heal \"{}\": {error}", kind.name())))
}

#[cfg(test)]
mod tests {
    use super::member_of;

    #[test]
    fn ranks_and_members_correspond_one_to_one() {
        for leader in 0..5 {
            let mut members: Vec<usize> = (0..5).map(|rank| member_of(rank, leader)).collect();
            assert_eq!(members[0], leader);
            members.sort_unstable();
            assert_eq!(members, [0, 1, 2, 3, 4]);
        }
    }
}
