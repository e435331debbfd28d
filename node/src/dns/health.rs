//! Turns rounds of health checks into the members that are in rotation. Does no I/O.
//!
//! A member that has failed stays out for a while. During a rolling restart or after an election, that could leave a
//! working region without any member. So regions are tracked too: until a region has failed as a whole, its best
//! members stand in.

use std::collections::{BTreeMap, BTreeSet};

use dns::{HealthTracker, ProbeStatus};
use domain::{MemberId, RegionId};

use super::eligibility::{Cause, Exclusion};
use super::status::RegionStatus;

/// What one round found out about one node.
#[derive(Clone, Debug)]
pub(super) struct Observation {
    pub(super) member: MemberId,
    pub(super) region: RegionId,
    /// Nothing but its health keeps the member out of DNS answers.
    pub(super) is_candidate: bool,
    pub(super) failure: Option<Cause>,
    pub(super) serves_pulls: bool,
    /// The ids of the members that the node considers unhealthy. `None` if it runs no health checks.
    pub(super) unhealthy: Option<Vec<u32>>,
}

/// The result of one round for one member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Check {
    region: RegionId,
    is_candidate: bool,
    /// As observed by this node, like `serves_pulls`.
    failure: Option<Cause>,
    serves_pulls: bool,
    /// Combined from all reachable nodes that run health checks.
    status: ProbeStatus,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Health {
    latest: BTreeMap<MemberId, Check>,
    members: HealthTracker<MemberId>,
    /// Counts a member as healthy if this node sees it serve pulls.
    pulls: HealthTracker<MemberId>,
    regions: HealthTracker<RegionId>,
}

pub(super) fn status_of(failure: Option<Cause>) -> ProbeStatus {
    if failure == Some(Cause::Draining) { ProbeStatus::Draining } else { health_from(failure.is_none()) }
}

fn health_from(is_healthy: bool) -> ProbeStatus {
    if is_healthy { ProbeStatus::Healthy } else { ProbeStatus::Unhealthy }
}

/// Combines this node's result for a member with those of the other nodes. Each region has one vote, because siblings
/// share their network paths.
fn vote(member: MemberId, observed: ProbeStatus, local: &Observation, peers: &[Observation]) -> ProbeStatus {
    // A node's report that it is unhealthy is final, but only other nodes can confirm that it is reachable.
    if member == local.member && observed != ProbeStatus::Healthy {
        return observed;
    }
    let mut reports: BTreeMap<RegionId, Vec<ProbeStatus>> = BTreeMap::new();
    for peer in peers.iter().filter(|peer| peer.member != member) {
        if let Some(unhealthy) = &peer.unhealthy {
            reports.entry(peer.region).or_default().push(health_from(!unhealthy.contains(&member.0)));
        }
    }
    let local_reports = reports.entry(local.region).or_default();
    if member != local.member || local_reports.is_empty() {
        local_reports.push(observed);
    }
    let votes: Vec<ProbeStatus> = reports.values().map(|reports| ProbeStatus::combine(reports)).collect();
    ProbeStatus::combine(&votes)
}

fn check_members(local: &Observation, peers: &[Observation]) -> BTreeMap<MemberId, Check> {
    let mut checks: BTreeMap<MemberId, Check> = BTreeMap::new();
    for node in std::iter::once(local).chain(peers) {
        let Observation { member, region, is_candidate, failure, serves_pulls, .. } = *node;
        let first = Check { region, is_candidate, failure, serves_pulls, status: ProbeStatus::Healthy };
        let check = checks.entry(member).or_insert(first);
        // During a replacement a member has two nodes. The new one is unhealthy until it takes over, so prefer the
        // other.
        if status_of(check.failure) == ProbeStatus::Unhealthy {
            check.failure = failure;
        }
        check.serves_pulls |= serves_pulls;
        check.status = match check.failure {
            // The member has said so itself.
            Some(Cause::NoPulls) => ProbeStatus::Unhealthy,
            failure => vote(member, status_of(failure), local, peers),
        };
    }
    checks
}

impl Health {
    /// True until the first round has completed.
    pub(super) fn is_empty(&self) -> bool {
        self.latest.is_empty()
    }

    /// The members that failed this node's own latest check.
    pub(super) fn failed_members(&self) -> Vec<MemberId> {
        self.latest.iter().filter(|(_, check)| check.failure.is_some()).map(|(member, _)| *member).collect()
    }

    /// Records a round, and returns whether DNS answers may have changed.
    pub(super) fn record(&mut self, local: &Observation, peers: &[Observation], now_ms: u64) -> bool {
        let previous = std::mem::replace(&mut self.latest, check_members(local, peers));
        let members = self.latest.iter().map(|(member, check)| (*member, check.status)).collect();
        let pulls = self.latest.iter().map(|(member, check)| (*member, health_from(check.serves_pulls))).collect();
        let regions = self.latest.values().map(|check| (check.region, self.region_status(check.region))).collect();
        let changes = [
            self.members.record_round(&members, now_ms),
            self.pulls.record_round(&pulls, now_ms),
            self.regions.record_round(&regions, now_ms),
            previous != self.latest,
        ];
        changes.contains(&true)
    }

    /// Adds the results to regions that were read from the state.
    pub(super) fn assess(&self, regions: &mut [RegionStatus]) {
        for region in regions {
            let has_siblings = region.members.len() > 1;
            for member in &mut region.members {
                member.serves_pulls = self.serves_pulls(member.id);
                if member.exclusion.is_none() && !self.members.is_healthy(member.id) {
                    member.exclusion = Some(Exclusion::Unhealthy(self.cause(member.id, has_siblings)));
                }
            }
            let stand_ins = self.stand_ins(region);
            for member in region.members.iter_mut().filter(|member| stand_ins.contains(&member.id)) {
                member.exclusion = None;
            }
        }
    }

    /// True if any region of the cluster has several members.
    fn has_siblings(&self) -> bool {
        let regions: BTreeSet<RegionId> = self.latest.values().map(|check| check.region).collect();
        regions.len() < self.latest.len()
    }

    /// False during an outage of the whole cluster, such as a loss of quorum.
    fn has_healthy_candidate(&self) -> bool {
        self.latest.values().any(|check| check.is_candidate && check.status == ProbeStatus::Healthy)
    }

    /// A region's result in the latest round. An outage of the whole cluster does not count against it.
    fn region_status(&self, region: RegionId) -> ProbeStatus {
        let mut checks: Vec<&Check> = self.latest.values().filter(|check| check.region == region).collect();
        if checks.iter().any(|check| check.is_candidate) {
            checks.retain(|check| check.is_candidate);
        }
        let has = |status: ProbeStatus| checks.iter().any(|check| check.status == status);
        let serves_pulls = checks.iter().any(|check| check.serves_pulls);
        if has(ProbeStatus::Healthy) || (serves_pulls && !self.has_healthy_candidate()) {
            ProbeStatus::Healthy
        } else if has(ProbeStatus::Draining) && !serves_pulls {
            ProbeStatus::Draining
        } else {
            ProbeStatus::Unhealthy
        }
    }

    /// The members that keep a region in rotation while none of those in rotation passes its checks: the ones that
    /// pass them again, or else the ones that serve pulls.
    fn stand_ins(&self, region: &RegionStatus) -> Vec<MemberId> {
        // Once no member of the cluster is left in rotation, those that serve pulls are advertised anyway.
        let is_any_in_rotation =
            self.latest.iter().any(|(id, check)| check.is_candidate && self.members.is_healthy(*id));
        let has_competitor = is_any_in_rotation || self.has_healthy_candidate();
        if !self.has_siblings() || !has_competitor || !self.regions.is_healthy(region.id) {
            return Vec::new();
        }
        let select = |condition: fn(&Check) -> bool| -> Vec<MemberId> {
            let candidates =
                region.members.iter().filter(|member| matches!(member.exclusion, None | Some(Exclusion::Unhealthy(_))));
            candidates.map(|member| member.id).filter(|id| self.latest.get(id).is_some_and(condition)).collect()
        };
        let passing = select(|check| check.status == ProbeStatus::Healthy);
        let best = if passing.is_empty() { select(|check| check.serves_pulls) } else { passing };
        if best.iter().any(|member| self.members.is_healthy(*member)) { Vec::new() } else { best }
    }

    /// With siblings, a restart takes effect immediately, because the member may be the last of its region.
    fn serves_pulls(&self, member: MemberId) -> bool {
        match self.latest.get(&member).filter(|_| self.has_siblings()) {
            Some(check) if check.serves_pulls => true,
            Some(check) if check.status == ProbeStatus::Draining => false,
            _ => self.pulls.is_healthy(member),
        }
    }

    fn cause(&self, member: MemberId, has_siblings: bool) -> Cause {
        let reported = if has_siblings { Cause::ReportedByNodes } else { Cause::ReportedByOthers };
        let failed = self.latest.get(&member).filter(|check| check.status != ProbeStatus::Healthy);
        failed.map_or(Cause::Recovering, |check| check.failure.unwrap_or(reported))
    }
}

#[cfg(test)]
mod tests;
