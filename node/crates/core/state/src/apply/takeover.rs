//! Hands the replicas of a closed store over to other members in the same bucket before the store is forgotten.
//!
//! Those members read the closed store's replicas, so each holder row stays until no member depends on it. They add the
//! blob to their backlog and fetch it as usual, from the bucket itself if there is no other source.

use domain::{Digest, MemberId, StoreId};

use super::ApplyContext;
use super::replicas::BlobInfo;
use crate::rows::MemberState;
use crate::table::Error;
use crate::table::read::ReadState;

/// Number of replicas to inspect when checking whether a takeover is pending.
const SCAN_REPLICAS_MAX: usize = 250;

/// The members that depend on a replica in a closed store.
#[derive(Default)]
struct Dependents {
    /// Members that need their own replica first.
    members: Vec<MemberId>,
    /// True if no other store has a replica.
    is_last_replica: bool,
}

impl Dependents {
    fn for_replica(state: &impl ReadState, store: StoreId, digest: &Digest) -> Result<Self, Error> {
        let holders = state.holders(digest)?;
        let mut dependents = Dependents::default();
        for reader in holders.iter().filter(|holder| holder.store == store) {
            let mut others = holders.iter().filter(|other| other.store != store);
            dependents.is_last_replica |= others.clone().next().is_none();
            if others.all(|other| other.member != reader.member)
                && state.member(reader.member)?.is_some_and(|row| ApplyContext::is_replicating(row.state))
                && state.target_members(digest)?.includes(reader.member)
            {
                dependents.members.push(reader.member);
            }
        }
        Ok(dependents)
    }
}

impl ApplyContext<'_> {
    /// Adds the blob to the backlogs of the members that depend on this replica. Returns true if the replica must stay
    /// for now.
    pub(super) fn schedule_takeover(&mut self, store: StoreId, digest: &Digest) -> Result<bool, Error> {
        let Some(blob) = self.state.blob(digest)? else { return Ok(false) };
        let dependents = Dependents::for_replica(self.state, store, digest)?;
        for member in &dependents.members {
            self.add_to_backlog(*member, BlobInfo { digest, size: blob.size, is_counted: true })?;
        }
        Ok(dependents.is_last_replica || !dependents.members.is_empty())
    }
}

/// True if a remaining member shares the bucket but has no open store to take replicas over with.
pub(super) fn has_offline_dependents(state: &impl ReadState, store: StoreId) -> Result<bool, Error> {
    let stores = state.stores()?;
    for other in state.buckets()?.other_stores(store) {
        let Some((_, row)) = stores.iter().find(|(id, _)| *id == other) else { continue };
        let has_open = stores.iter().any(|(_, open)| open.open && open.member == row.member);
        let is_same_member = stores.iter().any(|(id, closed)| *id == store && closed.member == row.member);
        let is_staying = state.member(row.member)?.is_some_and(|member| member.state != MemberState::Leaving);
        if is_staying && !has_open && !is_same_member {
            return Ok(true);
        }
    }
    Ok(false)
}

/// True if `ForgetStore` would make no progress until other members have taken over replicas.
pub(crate) fn is_takeover_pending(state: &impl ReadState, store: StoreId) -> Result<bool, Error> {
    if has_offline_dependents(state, store)? {
        return Ok(true);
    }
    let page = state.held_rows(store, None, SCAN_REPLICAS_MAX)?;
    for (digest, _) in &page {
        let dependents = Dependents::for_replica(state, store, digest)?;
        if dependents.members.is_empty() && !dependents.is_last_replica {
            return Ok(false);
        }
        for member in dependents.members {
            if state.wanted(member, digest)?.is_none() {
                return Ok(false);
            }
        }
    }
    Ok(!page.is_empty())
}
