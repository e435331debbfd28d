//! Repairs corrupt entries past the local commit index, before Raft starts.
//!
//! Such an entry may never have been committed, or the cluster may rely on this node's acknowledgement of it. A peer's
//! *committed* entry at the same index decides the case:
//!
//! - If the next intact local entry has an earlier leader than the peer's entry, the corrupt entry was a different one,
//!   because leader ids never decrease along a log. It was never committed, so the log is truncated there.
//! - Otherwise the peer's entry replaces it. Later entries stay, because they may have been acknowledged. Raft removes
//!   any that conflict.
//!
//! If no peer has committed that index, the log is truncated at an earlier conflict with a peer's committed entry.
//! Without such a conflict startup fails, because a node that is down may have committed the entry. This resolves once
//! a majority of the other nodes commits past the index.

use std::ops::ControlFlow;

use bytes::Bytes;
use domain::injected::{Bug, is_active};
use futures_util::StreamExt;
use openraft::storage::RaftLogStorage;

use super::reader::ReadOutcome;
use super::repair::{PeerEntry, matches_original};
use super::writer::WriteRequest;
use super::{LogError, LogStore};
use crate::raft::types::{Entry, LeaderId, LogId};
use crate::raft::wire;

impl LogStore {
    /// Repairs or truncates corrupt entries past the commit index. Must run before Raft starts.
    pub(crate) async fn repair_tail(&self) -> Result<(), LogError> {
        if is_active(Bug::TrustTail) {
            return Ok(());
        }
        let (start, end) = {
            let state = self.shared.lock();
            let after = |id: Option<LogId>| id.map_or(0, |id| id.index + 1);
            (after(state.committed.max(state.purged)), after(state.last))
        };
        let mut index = start;
        while index < end {
            match self.read_without_repair(index, end).await? {
                ReadOutcome::Entries(entries) => match entries.last() {
                    Some(last) => index = last.log_id.index + 1,
                    None => return Ok(()),
                },
                ReadOutcome::Corrupt(corrupt) => match self.repair_tail_entry(start, index, corrupt).await? {
                    ControlFlow::Continue(()) => index += 1,
                    ControlFlow::Break(()) => return Ok(()),
                },
            }
        }
        Ok(())
    }

    async fn read_without_repair(&self, start: u64, end: u64) -> Result<ReadOutcome, LogError> {
        let store = self.clone();
        self.threads.start(move || store.read_disk(start, end)).await.map_err(LogError::unreadable)?
    }

    /// Repairs the entry at `index`, or truncates the log and returns `Break`. The entries in `start..index` must be
    /// intact.
    async fn repair_tail_entry(&self, start: u64, index: u64, corrupt: Bytes) -> Result<ControlFlow<()>, LogError> {
        self.quarantine(index, &corrupt).await?;
        let next = self.leader_after(index).await?;
        let mut candidates = self.repair.fetch_from_peers(index);
        while let Some(candidate) = candidates.next().await {
            match choose_action(index, &corrupt, next, &candidate)? {
                Some(TailAction::Replace) => {
                    tracing::info!(log_index = index, "replaced corrupt log entry with a peer's copy");
                    let entry = candidate.entry;
                    let put = self.enqueue_and_wait(|done| WriteRequest::Repair { index, corrupt, entry, done }).await;
                    return put.map(ControlFlow::Continue).map_err(LogError::unreadable);
                }
                Some(TailAction::Truncate) => return self.truncate_from(index).await.map(ControlFlow::Break),
                None => {}
            }
        }
        match self.find_conflict(start, index).await? {
            Some(conflict) => self.truncate_from(conflict).await.map(ControlFlow::Break),
            None => Err(LogError::CorruptTail { index }),
        }
    }

    /// The leader of the first intact entry after `index`.
    async fn leader_after(&self, index: u64) -> Result<Option<LeaderId>, LogError> {
        let mut next = index + 1;
        loop {
            match self.read_without_repair(next, next + 1).await? {
                ReadOutcome::Entries(entries) => return Ok(entries.first().map(|entry| entry.log_id.leader_id)),
                ReadOutcome::Corrupt(_) => next += 1,
            }
        }
    }

    /// Finds an index in the intact range `start..end` at which a peer has committed a different entry.
    async fn find_conflict(&self, start: u64, end: u64) -> Result<Option<u64>, LogError> {
        // Binary search works because committed entries form a prefix of the log.
        let (mut low, mut high) = (start, end);
        while low < high {
            let middle = low + (high - low) / 2;
            let mut candidates =
                self.repair.fetch_from_peers(middle).filter(|candidate| std::future::ready(candidate.is_committed));
            match candidates.next().await {
                None => high = middle,
                Some(candidate) if decode(&candidate)?.log_id != self.log_id_at(middle).await? => {
                    return Ok(Some(middle));
                }
                Some(_) => low = middle + 1,
            }
        }
        Ok(None)
    }

    async fn log_id_at(&self, index: u64) -> Result<LogId, LogError> {
        let known = {
            let state = self.shared.lock();
            [state.committed, state.purged].into_iter().flatten().find(|id| id.index == index)
        };
        if let Some(known) = known {
            return Ok(known);
        }
        let entries = self.read_batch(index, index + 1).await?;
        entries.first().map(|entry| entry.log_id).ok_or(LogError::Missing { index })
    }

    /// Removes an entry that was never committed, and all entries after it.
    async fn truncate_from(&self, from: u64) -> Result<(), LogError> {
        tracing::warn!(code = "uncommitted_log_tail_removed", log_index = from, "truncating uncommitted log tail");
        let last = match from.checked_sub(1) {
            Some(before) => Some(self.log_id_at(before).await?),
            None => None,
        };
        self.clone().truncate_after(last).await.map_err(LogError::unreadable)
    }
}

/// How to handle a corrupt entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TailAction {
    /// Replace it with the peer's entry.
    Replace,
    /// Truncate the log, because the entry was never committed.
    Truncate,
}

/// Returns `None` if the peer's entry is inconclusive. `next` is the leader of the first intact entry after `index`.
fn choose_action(
    index: u64,
    corrupt: &[u8],
    next: Option<LeaderId>,
    candidate: &PeerEntry,
) -> Result<Option<TailAction>, LogError> {
    if matches_original(index, corrupt, candidate) {
        return Ok(Some(TailAction::Replace));
    }
    if !candidate.is_committed {
        return Ok(None);
    }
    let candidate_leader = decode(candidate)?.log_id.leader_id;
    Ok(Some(if next.is_some_and(|next| next < candidate_leader) { TailAction::Truncate } else { TailAction::Replace }))
}

fn decode(candidate: &PeerEntry) -> Result<Entry, LogError> {
    wire::decode_entry(candidate.entry.clone()).map_err(LogError::unreadable)
}

#[cfg(test)]
mod tests;
