//! Surplus replicas, which serve none of their blob's target members.
//!
//! A holder row does not prove that a file exists, so `apply` only marks a surplus replica. It stays readable until its
//! node has confirmed the remaining replicas and proposes `ReleaseReplicas`. Before `SAFETY_LEVEL`, the rows alone
//! condemn it.

use std::collections::BTreeSet;

use domain::injected::{Bug, is_active};
use domain::{Digest, MemberId, NodeId, StoreId};

use super::replicas::BlobInfo;
use super::{ApplyContext, ApplyResult};
use crate::command::{ReplicaRef, StoreClaim};
use crate::level::{PLACEMENT_LEVEL, SAFETY_LEVEL};
use crate::outcome::Outcome;
use crate::rows::{Holder, MemberState, ReplicaAccess};
use crate::table::cluster::Marker;
use crate::table::content::CondemnedRow;
use crate::table::placement::BlobPlacementRow;
use crate::table::policy::ReadPolicies as _;
use crate::table::read::{ReadState, TargetMembers};
use crate::table::{Error, space};

/// What the rows say would remain of a blob without one store's replica.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RemainingReplicas {
    /// Each target member that stays in the cluster, and the node whose open store holds the blob for it.
    /// Every member of a region must have it, so a release never leaves a region with a single copy.
    pub targets: Vec<(MemberId, Option<NodeId>)>,
    /// False if so many target regions have left that the rest cannot meet the durability.
    pub has_enough_targets: bool,
}

impl RemainingReplicas {
    pub(crate) fn read(state: &impl ReadState, digest: &Digest, without: StoreId) -> Result<Self, Error> {
        let wanted = state.target_members(digest)?;
        let holders = state.holders(digest)?;
        let decommissioning = state.active_decommission()?.map(|(member, _)| member);
        let owner = |reader: &Holder| {
            let is_owner = |other: &&Holder| other.store == reader.store && other.access == ReplicaAccess::Local;
            holders.iter().find(is_owner).map(|owner| owner.node)
        };
        let mut targets = Vec::new();
        for (member, row) in state.members()? {
            if wanted.includes(member) && row.state != MemberState::Leaving && Some(member) != decommissioning {
                let mut readers = holders.iter().filter(|holder| holder.member == member && holder.store != without);
                targets.push((member, readers.find_map(owner)));
            }
        }
        let domains = state.failure_domains()?;
        let members = || targets.iter().map(|(member, _)| *member);
        let regions: BTreeSet<_> = members().map(|member| domains.region_of(member)).collect();
        let has_enough_targets = domains.count(members()) >= required_domains(state, digest, regions.len())?;
        Ok(RemainingReplicas { targets, has_enough_targets })
    }

    /// True if the rows list every replica that must remain.
    pub fn is_complete(&self) -> bool {
        is_active(Bug::DropEarly) || (self.has_enough_targets && self.targets.iter().all(|(_, node)| node.is_some()))
    }
}

/// A whole placement always meets its durability. One that has lost a region is held to the highest durability of any
/// policy, because no index leads from a blob to its repositories.
fn required_domains(state: &impl ReadState, digest: &Digest, staying: usize) -> Result<u32, Error> {
    let placement: Option<BlobPlacementRow> = state.row(&space::blob_placement(digest))?;
    if placement.is_none_or(|placement| placement.regions.len() <= staying) {
        return Ok(1);
    }
    let counts = state.policies()?.into_iter().filter_map(|(_, policy)| policy.durability.fixed_replicas());
    Ok(counts.fold(1, u32::max))
}

/// A replica in a shared bucket serves every member that reads it.
fn serves_target(holders: &[Holder], targets: &TargetMembers, store: StoreId) -> bool {
    holders.iter().any(|holder| holder.store == store && targets.includes(holder.member))
}

/// The rule before `SAFETY_LEVEL`: surplus replicas go once every ready target member has a holder row.
pub(crate) fn is_released_by_rows(state: &impl ReadState, digest: &Digest) -> Result<bool, Error> {
    let targets = state.target_members(digest)?;
    let holders = state.holders(digest)?;
    let decommissioning = state.active_decommission()?.map(|(member, _)| member);
    let mut ready = state.members()?;
    ready.retain(|(id, row)| targets.includes(*id) && row.state == MemberState::Ready && Some(*id) != decommissioning);
    Ok(!ready.is_empty() && ready.iter().all(|(id, _)| holders.iter().any(|holder| holder.member == *id)))
}

impl ApplyContext<'_> {
    /// Call this after a blob has gained a replica.
    pub(super) fn handle_surplus_replicas(&mut self, blob: BlobInfo<'_>) -> Result<(), Error> {
        if self.meta.format_level < PLACEMENT_LEVEL {
            return Ok(());
        }
        let targets = self.state.target_members(blob.digest)?;
        if targets.is_all_members() {
            return Ok(());
        }
        if self.meta.format_level >= SAFETY_LEVEL {
            return self.mark_surplus_replicas(blob.digest);
        }
        if is_released_by_rows(self.state, blob.digest)? {
            for holder in self.surplus_holders(blob.digest)? {
                self.release_replica(&holder, blob)?;
            }
        }
        Ok(())
    }

    fn surplus_holders(&self, digest: &Digest) -> Result<Vec<Holder>, Error> {
        let targets = self.state.target_members(digest)?;
        let holders = self.state.holders(digest)?;
        let is_surplus = |holder: &&Holder| {
            holder.access == ReplicaAccess::Local && !serves_target(&holders, &targets, holder.store)
        };
        Ok(holders.iter().filter(is_surplus).cloned().collect())
    }

    /// Includes closed stores, which may reopen.
    pub(super) fn mark_surplus_replicas(&mut self, digest: &Digest) -> Result<(), Error> {
        let targets = self.state.target_members(digest)?;
        let holders = self.state.holders(digest)?;
        for (store, _) in self.state.holder_rows(digest)? {
            let is_in_target = self.state.store(store)?.is_some_and(|row| targets.includes(row.member));
            if is_in_target || serves_target(&holders, &targets, store) {
                self.unmark_surplus(store, digest)?;
            } else {
                self.state.put(space::surplus(store, digest), &Marker)?;
            }
        }
        Ok(())
    }

    pub(super) fn unmark_surplus(&mut self, store: StoreId, digest: &Digest) -> Result<(), Error> {
        let key = space::surplus(store, digest);
        // Deleting an absent row must not use up the command's row budget.
        if self.state.contains_key(&key)? { self.state.delete(key) } else { Ok(()) }
    }

    pub(super) fn release_replicas(&mut self, claim: StoreClaim, replicas: &[ReplicaRef]) -> ApplyResult {
        self.check_report(claim, replicas)?;
        for ReplicaRef { digest, replica } in replicas {
            let is_named = |holder: &Holder| holder.store == claim.store && holder.replica == *replica;
            if let Some(holder) = self.surplus_holders(digest)?.into_iter().find(is_named)
                && let Some(blob) = self.state.blob(digest)?
                && RemainingReplicas::read(self.state, digest, claim.store)?.is_complete()
            {
                self.release_replica(&holder, BlobInfo { digest, size: blob.size, is_counted: true })?;
            } else {
                self.mark_surplus_replicas(digest)?;
            }
        }
        Ok(Outcome::Done)
    }

    fn release_replica(&mut self, holder: &Holder, blob: BlobInfo<'_>) -> Result<(), Error> {
        self.remove_replica(holder.store, blob.digest, blob.size)?;
        self.state.put(space::condemned(holder.store, blob.digest, holder.replica), &CondemnedRow(self.index))?;
        self.increment_backfill(holder.member, blob)
    }
}
