//! The blob store lifecycle. A node opens its store at every start. A lost store is closed and eventually forgotten.

use domain::{Boot, MemberId, NodeId, RegionName, StorageKind, StoreId};

use super::takeover::has_offline_dependents;
use super::{ApplyContext, ApplyError, ApplyResult, require};
use crate::command::StoreClaim;
use crate::level::{MEMBERS_LEVEL, SHARED_BUCKET_LEVEL};
use crate::outcome::{GroupingRefusal, InvalidCommand, Outcome, Refusal};
use crate::rows::MemberState;
use crate::table::cluster::StoreRow;
use crate::table::read::ReadState;
use crate::table::shared_bucket::{SharedBucketRow, storage_kind};
use crate::table::{Error, space};

impl ApplyContext<'_> {
    /// Returns the claimed store, or refuses the command if the claim's fencing token is stale.
    pub(super) fn check_claim(&self, claim: StoreClaim) -> Result<StoreRow, ApplyError> {
        match self.state.store(claim.store)? {
            Some(row) if row.open && row.node == claim.node && row.boot == claim.boot => Ok(row),
            _ => Err(Refusal::Fenced.into()),
        }
    }

    pub(super) fn open_store(
        &mut self,
        store: StoreId,
        node: NodeId,
        member: MemberId,
        format_level_max: u32,
        bucket: Option<StoreId>,
    ) -> ApplyResult {
        let mut node_row = match self.state.node(node)? {
            Some(row) if !row.removed && row.member == member => row,
            _ => return Err(InvalidCommand::NodeNotInMember { node }.into()),
        };
        let member_row = self.require_member(member)?;
        self.check_node_level(format_level_max)?;
        let before = self.state.store(store)?;
        if let Some(row) = before {
            require(row.member == member, InvalidCommand::StoreInOtherMember { store, member: row.member })?;
            require(!row.open || row.node == node, InvalidCommand::StoreInUse { store, node: row.node })?;
        }
        // A store cannot leave a bucket that it shares, so it may omit that bucket.
        let shared_bucket = self.state.buckets()?.shared_bucket_of(store);
        let siblings: Vec<MemberId> = self.state.siblings(member)?.into_iter().map(|(id, _)| id).collect();
        self.check_storage(&siblings, storage_kind(bucket.or(shared_bucket)), &member_row.region_name())?;
        if node_row.format_level_max != format_level_max {
            node_row.format_level_max = format_level_max;
            self.state.put(space::node(node), &node_row)?;
        }
        let boot = Boot(self.index.0);
        // A node has one store, so any other store of this node was wiped or replaced.
        let mut replaced = self.close_stores(node, Some(store))?;
        self.state.put(space::store(store), &StoreRow { member, node, boot, open: true })?;
        let has_members_level = self.meta.format_level >= MEMBERS_LEVEL;
        if let Some(bucket) = bucket {
            self.state.put(space::shared_bucket(store), &SharedBucketRow(bucket))?;
            // Restart the backfill, or the member would keep fetching blobs that are already in the bucket.
            replaced |= before.is_none() && (bucket != store || !has_members_level);
        } else if shared_bucket.is_none() && has_members_level {
            // The store may have been moved from a bucket to a disk.
            self.state.delete(space::shared_bucket(store))?;
        }
        let store_reopened = before.is_some_and(|row| !row.open);
        if replaced || store_reopened {
            self.restart_decommission()?;
        }
        let is_replicating = matches!(member_row.state, MemberState::Backfilling | MemberState::Ready);
        if is_replicating && (replaced || store_reopened) && !self.state.is_witness(member)? {
            // The member's set of replicas has changed. It must backfill before it is ready again.
            self.restart_backfill(member, store_reopened)?;
        }
        Ok(Outcome::StoreOpened { boot })
    }

    /// Closes the open stores of a node, and returns true if there were any.
    pub(super) fn close_stores(&mut self, node: NodeId, except: Option<StoreId>) -> Result<bool, Error> {
        let mut stores = self.state.stores()?;
        stores.retain(|(id, row)| row.node == node && row.open && Some(*id) != except);
        for (id, row) in &stores {
            self.state.put(space::store(*id), &StoreRow { open: false, ..*row })?;
        }
        Ok(!stores.is_empty())
    }

    /// Refuses storage that differs from that of these members of `region`. Their closed stores do not matter, so that
    /// a region can be restored to other storage.
    pub(super) fn check_storage(
        &self,
        members: &[MemberId],
        storage: StorageKind,
        region: &RegionName,
    ) -> Result<(), ApplyError> {
        let buckets = self.state.buckets()?;
        for (store, row) in self.state.stores()? {
            let is_in_bucket = buckets.bucket_of(store).is_some();
            let is_same = match storage {
                StorageKind::Disk => !is_in_bucket,
                StorageKind::Bucket { root } => root == Some(buckets.root_store(store)),
            };
            if row.open && members.contains(&row.member) && !is_same {
                let region = region.to_string();
                let refusal = if is_in_bucket {
                    GroupingRefusal::NeedsSameBucket { region }
                } else {
                    GroupingRefusal::NeedsDisk { region }
                };
                return Err(refusal.into());
            }
        }
        Ok(())
    }

    pub(super) fn forget_store(&mut self, store: StoreId) -> ApplyResult {
        let Some(row) = self.state.store(store)? else { return Ok(Outcome::StoreForgotten { done: true }) };
        require(!row.open, InvalidCommand::StoreStillOpen(store))?;
        let unfinished = Ok(Outcome::StoreForgotten { done: false });
        if has_offline_dependents(self.state, store)? {
            return unfinished;
        }
        let page_size = self.rules.command_rows_max / 4;
        let held = self.state.held_rows(store, None, page_size)?;
        let mut has_more = held.len() == page_size;
        // Keep the counters accurate, because the store may reopen before it is fully forgotten.
        let mut totals = self.state.store_counters(store)?;
        for (digest, _) in held {
            if self.schedule_takeover(store, &digest)? {
                has_more = true;
                continue;
            }
            totals.subtract(self.state.blob(&digest)?.map_or(0, |blob| blob.size));
            self.state.delete(space::held(store, &digest))?;
            self.state.delete(space::holder(&digest, store))?;
            self.unmark_surplus(store, &digest)?;
            if self.meta.format_level >= SHARED_BUCKET_LEVEL {
                // Other members may have relied on this replica through the shared bucket.
                self.rewind_decommission(&digest)?;
            }
        }
        if self.legacy.is_none() {
            self.state.put(space::store_counters(store), &totals)?;
        }
        if has_more {
            return unfinished;
        }
        if self.state.delete_prefix(&space::condemned_prefix(store), page_size)? == page_size {
            return unfinished;
        }
        let is_last = !self.state.stores()?.iter().any(|(id, other)| *id != store && other.member == row.member);
        let leaving = self.state.member(row.member)?.is_some_and(|member| member.state == MemberState::Leaving);
        if is_last && leaving && !self.purge_member(row.member, page_size)? {
            return unfinished;
        }
        self.state.delete(space::store(store))?;
        self.state.delete(space::shared_bucket(store))?;
        self.state.delete(space::store_counters(store))?;
        Ok(Outcome::StoreForgotten { done: true })
    }
}
