//! Decommissions a member. A cursor scans all blobs to check that the member holds no last replica.
//!
//! Invariant: the member holds no last replica of any blob before the cursor. Replicas in unreachable members do not
//! count. The command that reaches the end can therefore remove the member. To keep the invariant, the cursor rewinds
//! when:
//! - a replica in another member is lost,
//! - the leaving member gains a replica,
//! - a blob gets an entry again,
//! - a store opens or closes, or
//! - a member becomes unreachable.
//!
//! A long scan would never end under steady pushes. In a registry of more than one page, a single blob is therefore
//! deferred instead, up to a page of them. Each step checks those again, and the last step waits for them.
//!
//! At a last replica, the cursor waits for a reachable target member to fetch the blob. If there is no such member, the
//! decommission aborts.
//!
//! A member that has siblings leaves its region behind, which must keep its replicas. The cursor therefore also waits
//! until the siblings have each blob. It never rewinds for that: a later push did not count the leaving member.
//! It waits in the same way for the owners of the blobs that the member holds as a stand-in.

use domain::injected::{Bug, is_active};
use domain::{Digest, MemberId, RegionId};

use super::durability::check_policies_without;
use super::members::has_ready_member_except;
use super::{ApplyContext, ApplyError, ApplyResult, require};
use crate::level::{HANDOFF_LEVEL, PLACEMENT_LEVEL, SAFETY_LEVEL};
use crate::outcome::{GroupingRefusal, InvalidCommand, Outcome, Refusal};
use crate::rows::{Blob, Decommission, Holder, MemberState, Placement, Requirement};
use crate::table::Error;
use crate::table::cluster::{DeferredBlobsRow, MemberRow};
use crate::table::read::ReadState;
use crate::table::space::{self, Space};

impl ApplyContext<'_> {
    /// Starts a decommission. Only one runs at a time, because two members could each rely on the other's replicas.
    pub(super) fn start_decommission(&mut self, member: MemberId) -> ApplyResult {
        match self.state.active_decommission()? {
            Some((decommissioning, _)) if decommissioning == member => {}
            Some((decommissioning, _)) => return Err(InvalidCommand::DecommissionInProgress(decommissioning).into()),
            None if self.legacy.is_some() => self.state.put(space::decommission(member), &Decommission::default())?,
            None => {
                self.check_survivors(member)?;
                self.state.put(space::decommission(member), &Decommission::default())?;
            }
        }
        Ok(Outcome::Done)
    }

    /// Refuses to take away a region's only ready member, or a region that a policy needs.
    fn check_survivors(&self, member: MemberId) -> Result<(), ApplyError> {
        let siblings = self.state.siblings(member)?;
        if siblings.is_empty() {
            return check_policies_without(self.state, &[member]);
        }
        let row = self.require_member(member)?;
        if row.state == MemberState::Ready && siblings.iter().all(|(_, sibling)| sibling.state != MemberState::Ready) {
            let region = row.region_name().to_string();
            return Err(GroupingRefusal::OnlyReadyMember { member: row.name.to_string(), region }.into());
        }
        Ok(())
    }

    pub(super) fn advance_decommission(
        &mut self,
        member: MemberId,
        from: Option<&Digest>,
        blobs: u32,
        unreachable: &[MemberId],
    ) -> ApplyResult {
        let mut decommission = self.state.decommission(member)?.ok_or(InvalidCommand::NotLeaving(member))?;
        require(decommission.next.as_ref() == from, InvalidCommand::StaleCursor(member))?;
        if unreachable.iter().any(|member| !decommission.unreachable.contains(member)) {
            decommission.unreachable.extend(unreachable);
            decommission.unreachable.sort_unstable();
            decommission.unreachable.dedup();
            if decommission.next.take().is_some() {
                // Restart the scan, because it relied on replicas in a member that is now unreachable.
                self.state.put(space::decommission(member), &decommission)?;
                return Ok(Outcome::Done);
            }
        }
        let limit = usize::try_from(blobs).unwrap_or(usize::MAX).clamp(1, self.rules.decommission_blobs_max);
        let mut page = self.state.blob_rows_from(from, limit + 1)?;
        let next = if page.len() > limit { page.pop().map(|(digest, _)| digest) } else { None };
        let (mut count, mut bytes, mut digests) = (0, 0, Vec::new());
        let handover = SiblingHandover::new(self.state, member, &decommission.unreachable)?;
        let mut blocker = None;
        for (digest, blob) in &page {
            if has_last_replica(self.state, member, &decommission.unreachable, digest, blob)? {
                if self.meta.format_level >= PLACEMENT_LEVEL
                    && has_other_target(self.state, member, &decommission.unreachable, digest)?
                {
                    blocker.get_or_insert(*digest);
                    continue;
                }
                (count, bytes) = (count + 1, bytes + blob.size);
                digests.push(*digest);
            } else if blocker.is_none()
                && (handover.is_pending(self.state, digest, blob)? || awaits_owner(self.state, member, digest, blob)?)
            {
                blocker = Some(*digest);
            }
        }
        if count > 0 {
            digests.truncate(self.rules.last_replicas_listed_max);
            return self.abort_decommission(member, Refusal::LastReplicas { count, bytes, digests });
        }
        let last = page.last().map(|(digest, _)| digest).or(from).copied();
        let next = self.check_deferred_blobs(member, &decommission.unreachable, blocker.or(next), last)?;
        if next.is_some() {
            self.state.put(space::decommission(member), &Decommission { next, ..decommission })?;
            return Ok(Outcome::Done);
        }
        if !has_ready_member_except(self.state, &[&decommission.unreachable[..], &[member]].concat())? {
            return self.abort_decommission(member, InvalidCommand::LastReadyMember(member).into());
        }
        self.evict_trusted_member(member)?;
        Ok(Outcome::Done)
    }

    /// Forgets the deferred blobs that are no longer last replicas. Returns the new cursor, given the one that the page
    /// leads to. While some blobs remain, the cursor does not pass `last`, the last blob.
    fn check_deferred_blobs(
        &mut self,
        member: MemberId,
        unreachable: &[MemberId],
        mut next: Option<Digest>,
        last: Option<Digest>,
    ) -> Result<Option<Digest>, Error> {
        let mut remaining = Vec::new();
        for digest in deferred_blobs(self.state)? {
            let Some(blob) = self.state.blob(&digest)? else { continue };
            if has_last_replica(self.state, member, unreachable, &digest, &blob)? {
                remaining.push(digest);
                next = next.or(last).or(Some(digest));
                if !has_other_target(self.state, member, unreachable, &digest)? {
                    // The next step finds the blob and aborts.
                    next = next.min(Some(digest));
                }
            }
        }
        self.set_deferred_blobs(remaining)?;
        Ok(next)
    }

    fn set_deferred_blobs(&mut self, digests: Vec<Digest>) -> Result<(), Error> {
        if deferred_blobs(self.state)? == digests {
            return Ok(());
        }
        let row = (!digests.is_empty()).then_some(DeferredBlobsRow(digests));
        self.state.set(space::root(Space::DeferredBlobs), row.as_ref())
    }

    /// Returns false if the cursor has to rewind instead.
    fn defer_blob(&mut self, digest: &Digest) -> Result<bool, Error> {
        let page_size = self.rules.decommission_blobs_max;
        if self.meta.format_level < SAFETY_LEVEL || self.state.totals()?.blobs <= page_size as u64 {
            return Ok(false);
        }
        let mut digests = deferred_blobs(self.state)?;
        if !digests.contains(digest) {
            digests.push(*digest);
        }
        if digests.len() > page_size {
            return Ok(false);
        }
        self.set_deferred_blobs(digests)?;
        Ok(true)
    }

    /// Deletes the rows of the member's decommission, if it has one.
    pub(super) fn end_decommission(&mut self, member: MemberId) -> Result<(), Error> {
        if self.state.decommission(member)?.is_some() {
            self.set_deferred_blobs(Vec::new())?;
        }
        self.state.delete(space::decommission(member))
    }

    pub(super) fn cancel_decommission(&mut self, member: MemberId) -> ApplyResult {
        self.state.decommission(member)?.ok_or(InvalidCommand::NotLeaving(member))?;
        self.end_decommission(member)?;
        Ok(Outcome::Done)
    }

    fn abort_decommission(&mut self, member: MemberId, reason: Refusal) -> ApplyResult {
        self.end_decommission(member)?;
        Ok(Outcome::DecommissionAborted(reason))
    }

    /// Defers `digest`, or rewinds the cursor to it, if the leaving member now holds its last replica.
    pub(super) fn rewind_decommission(&mut self, digest: &Digest) -> Result<(), Error> {
        let Some((member, decommission)) = self.state.active_decommission()? else { return Ok(()) };
        if decommission.next.is_none_or(|next| *digest >= next) {
            return Ok(());
        }
        let Some(blob) = self.state.blob(digest)? else { return Ok(()) };
        if has_last_replica(self.state, member, &decommission.unreachable, digest, &blob)?
            && !self.defer_blob(digest)?
        {
            self.state.put(space::decommission(member), &Decommission { next: Some(*digest), ..decommission })?;
        }
        Ok(())
    }

    /// Restarts the scan after a store opened or closed, which can affect any number of replicas.
    pub(super) fn restart_decommission(&mut self) -> Result<(), Error> {
        match self.state.active_decommission()? {
            Some((member, decommission)) => {
                self.state.put(space::decommission(member), &Decommission { next: None, ..decommission })
            }
            None => Ok(()),
        }
    }
}

/// What the siblings of a leaving member must have before it goes.
struct SiblingHandover {
    member: MemberId,
    /// Among the ready and reachable siblings. It needs no replica if there are none.
    two_copies: Requirement,
    /// The reachable members of other regions.
    remote: Vec<MemberId>,
}

impl SiblingHandover {
    fn new(state: &impl ReadState, member: MemberId, unreachable: &[MemberId]) -> Result<Self, Error> {
        let region = state.region_of(member)?;
        let domains = state.failure_domains()?.without(unreachable);
        let two_copies = domains.two_copies(&domains.ready(&Placement::Regions([region].into())));
        let remote = domains.0.iter().filter(|(_, other)| other.region != region).map(|(id, _)| *id).collect();
        Ok(SiblingHandover { member, two_copies, remote })
    }

    /// True if the siblings have yet to fetch a blob of the leaving member. One of them is enough if another region
    /// has the blob too.
    fn is_pending(&self, state: &impl ReadState, digest: &Digest, blob: &Blob) -> Result<bool, Error> {
        if self.two_copies.need() == 0 || blob.references == 0 {
            return Ok(false);
        }
        let holders = state.holders(digest)?;
        let is_remote = holders.iter().any(|holder| self.remote.contains(&holder.member));
        let need = if is_remote { 1 } else { self.two_copies.need() };
        Ok(holders.iter().any(|holder| holder.is_local_to(self.member))
            && self.two_copies.count(holders.iter().map(|holder| holder.member)) < need
            && state.target_members(digest)?.includes(self.member))
    }
}

/// Makes the checks that the decommission of a region's last member will make, while the region has all its members.
pub(super) fn check_region_removal(state: &impl ReadState, region: RegionId) -> Result<(), ApplyError> {
    let members: Vec<MemberId> = state.members_of(region)?.into_iter().map(|(id, _)| id).collect();
    let first = *members.first().ok_or(InvalidCommand::UnknownRegion(region))?;
    require(has_ready_member_except(state, &members)?, InvalidCommand::LastReadyMember(first))?;
    if let Some((other, _)) = state.active_decommission()?.filter(|(other, _)| !members.contains(other)) {
        return Err(InvalidCommand::DecommissionInProgress(other).into());
    }
    check_policies_without(state, &members)
}

fn deferred_blobs(state: &impl ReadState) -> Result<Vec<Digest>, Error> {
    Ok(state.row::<DeferredBlobsRow>(&space::root(Space::DeferredBlobs))?.unwrap_or_default().0)
}

/// True if the blob is referenced, the member holds it, and no other reachable member does.
fn has_last_replica(
    state: &impl ReadState,
    member: MemberId,
    unreachable: &[MemberId],
    digest: &Digest,
    blob: &Blob,
) -> Result<bool, Error> {
    if blob.references == 0 || is_active(Bug::LeaveWithLast) {
        return Ok(false);
    }
    let holders = state.holders(digest)?;
    let is_elsewhere = |holder: &Holder| holder.member != member && !unreachable.contains(&holder.member);
    Ok(holders.iter().any(|holder| holder.is_local_to(member)) && !holders.iter().any(is_elsewhere))
}

/// True if the member holds a referenced blob outside its placement, and a ready region of that placement lacks it.
fn awaits_owner(state: &impl ReadState, member: MemberId, digest: &Digest, blob: &Blob) -> Result<bool, Error> {
    let targets = state.target_members(digest)?;
    if blob.references == 0 || targets.includes(member) || !state.is_level_active(HANDOFF_LEVEL)? {
        return Ok(false);
    }
    let holders = state.holders(digest)?;
    let domains = state.failure_domains()?;
    let has_replica = |owner| holders.iter().any(|holder| domains.region_of(holder.member) == domains.region_of(owner));
    Ok(holders.iter().any(|holder| holder.is_local_to(member))
        && domains
            .ready(&Placement::Everywhere)
            .into_iter()
            .any(|owner| targets.includes(owner) && !has_replica(owner)))
}

/// True if another reachable member is a target for the blob and will therefore fetch it.
fn has_other_target(
    state: &impl ReadState,
    member: MemberId,
    unreachable: &[MemberId],
    digest: &Digest,
) -> Result<bool, Error> {
    let targets = state.target_members(digest)?;
    let is_target = |(id, row): &(MemberId, MemberRow)| {
        *id != member && !unreachable.contains(id) && ApplyContext::is_replicating(row.state) && targets.includes(*id)
    };
    Ok(state.members()?.iter().any(is_target))
}

/// Returns the blob that another member must fetch before the decommission can continue, or `None` if a step would make
/// progress. `unreachable` lists the members that are currently unreachable.
pub(crate) fn decommission_blocker(
    state: &impl ReadState,
    member: MemberId,
    unreachable: &[MemberId],
) -> Result<Option<Digest>, Error> {
    let Some(decommission) = state.decommission(member)? else { return Ok(None) };
    let Some(next) =
        decommission.next.filter(|_| unreachable.iter().all(|member| decommission.unreachable.contains(member)))
    else {
        return Ok(None);
    };
    let awaits_fetch = |digest: &Digest| -> Result<bool, Error> {
        let Some(blob) = state.blob(digest)? else { return Ok(false) };
        Ok(has_last_replica(state, member, &decommission.unreachable, digest, &blob)?
            && has_other_target(state, member, &decommission.unreachable, digest)?)
    };
    if awaits_fetch(&next)? {
        return Ok(Some(next));
    }
    if let Some(blob) = state.blob(&next)?
        && (SiblingHandover::new(state, member, &decommission.unreachable)?.is_pending(state, &next, &blob)?
            || awaits_owner(state, member, &next, &blob)?)
    {
        return Ok(Some(next));
    }
    if !state.blob_rows(Some(&next), 1)?.is_empty() {
        return Ok(None);
    }
    // At the last blob, a step can only forget deferred blobs.
    let deferred = deferred_blobs(state)?;
    for digest in &deferred {
        if !awaits_fetch(digest)? {
            return Ok(None);
        }
    }
    Ok(deferred.first().copied())
}
