//! Verifies the state file, decides whether it may be sent to a peer, and replaces it with a received state.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::time::Duration;

use domain::injected::{Bug, is_active};
use domain::{NodeId, Revision};
use kv::database::Database;
use state::view::{Freshness, View};

use super::state_file::{StateFile, TABLES, apply_to, report_corruption, write_identity_header};
use crate::model::{DivergenceStatus, ignore_not_found};
use crate::raft::storage_error;
use crate::raft::types::{Entry, LogId};

/// A state received from a peer that is not installed yet.
pub(crate) struct StagedState {
    path: PathBuf,
    database: Database,
}

impl StagedState {
    /// The index of the next entry to apply. Blocking.
    pub(crate) fn next_index(&self) -> io::Result<u64> {
        let last = StateFile::read_meta(&self.database.read().map_err(storage_error)?)?.last_log_id;
        Ok(last.map_or(0, |id| id.index + 1))
    }

    /// Applies entries without notifying watchers. Blocking.
    pub(crate) fn apply(&self, entries: &[Entry]) -> io::Result<()> {
        let Some(last) = entries.last() else { return Ok(()) };
        apply_to(&self.database, entries, &last.log_id, |_| ()).map(drop)
    }
}

impl StateFile {
    /// Recomputes the state hash in one read transaction, and returns whether it matches the stored hash.
    /// `should_continue` receives each row's size and can abort the scan, which returns `None`. Blocks for a long time,
    /// but fails as soon as any reader has found a corrupt page.
    pub(crate) fn verify_hash(&self, mut should_continue: impl FnMut(usize) -> bool) -> io::Result<Option<bool>> {
        let database = self.database();
        let view = View::new(database.read().map_err(storage_error)?, Revision(0), Freshness::Local);
        let stored = view.state_hash().map_err(storage_error)?;
        let computed = view.recompute_hash_while(|bytes| database.corruption().is_none() && should_continue(bytes));
        if let Some(detail) = database.corruption() {
            return Err(storage_error(detail));
        }
        Ok(computed.map_err(storage_error)?.map(|computed| computed == stored))
    }

    /// True if the state is neither corrupt nor in conflict with a peer's.
    pub(crate) fn is_healthy(&self) -> bool {
        !*self.corrupt.borrow() && *self.divergence_status.borrow() == DivergenceStatus::InSync
    }

    /// Marks the state as corrupt. `installed` is the install count from before the check. Returns false if the state
    /// was replaced since.
    pub(crate) fn mark_corrupt(&self, installed: u64) -> bool {
        // The lock prevents a concurrent install.
        let _guard = self.database.read();
        let is_same_state = self.install_count() == installed;
        if is_same_state {
            self.corrupt.send_replace(true);
        }
        is_same_state
    }

    /// Waits until the state at `index` may be sent to `target`, or returns false on timeout. The state must either
    /// pass the comparison with the voters or have been chosen by the operator.
    pub(crate) async fn wait_until_sendable(&self, target: NodeId, index: u64, timeout: Duration) -> bool {
        self.requested_index.send_if_modified(|requested| {
            let is_new = *requested < index;
            *requested = index.max(*requested);
            is_new
        });
        let (mut verified, mut status) = (self.verified_index.subscribe(), self.divergence_status.subscribe());
        let mut applied = self.applied.subscribe();
        let allowed = async {
            while !(*verified.borrow_and_update() >= index && self.is_healthy() || self.is_chosen_for(target)) {
                // The senders live as long as self.
                drop(tokio::select! {
                    changed = verified.changed() => changed,
                    changed = status.changed() => changed,
                    changed = applied.changed() => changed,
                });
            }
        };
        tokio::time::timeout(timeout, allowed).await.is_ok()
    }

    /// True if no state has a majority and this node has admitted `target` since detecting that. The operator picks the
    /// correct state by making its node the leader and joining an empty node. The choice does not extend to later
    /// leaders.
    fn is_chosen_for(&self, target: NodeId) -> bool {
        let DivergenceStatus::NoMajority { detected_at, .. } = *self.divergence_status.borrow() else { return false };
        let read = || -> io::Result<bool> {
            let membership = StateFile::read_meta(&self.read().map_err(storage_error)?)?.last_membership;
            let (me, member, _) = self.local_ids;
            // The membership entry's log id identifies the leader that added the learner.
            let joined_here = |id: &LogId| id.index > detected_at.0 && id.committed_leader_id().node_id == me.0;
            let has_joined_here = membership.log_id().as_ref().is_some_and(joined_here);
            let is_learner = membership.membership().non_write_voter_ids().any(|id| id == target.0);
            let row = self.view(Freshness::Local).and_then(|view| view.node(target)).map_err(storage_error)?;
            // This node's own replacement must get its state from another node.
            Ok(has_joined_here && is_learner && row.is_some_and(|row| row.member != member))
        };
        !*self.corrupt.borrow() && read().unwrap_or(false)
    }

    /// Opens a received state, which can catch up with the log before it is installed. Blocking.
    pub(crate) fn stage(&self, received: &Path) -> io::Result<StagedState> {
        let database = Database::open_verified(received, self.cache_bytes, TABLES).map_err(storage_error)?;
        if is_active(Bug::LoseRow) {
            let write = database.write().map_err(storage_error)?;
            let last = write.table(state::TABLE).and_then(|rows| rows.last()).map_err(storage_error)?;
            if let Some((key, _)) = last {
                write.table(state::TABLE).and_then(|mut rows| rows.delete(&key)).map_err(storage_error)?;
            }
            write.commit(kv::database::CommitMode::Durable).map_err(storage_error)?;
        }
        // Write the identity header before the rename, or a crash could leave a state file that the next start rejects.
        write_identity_header(&database, &self.identity_header)?;
        Ok(StagedState { path: received.to_path_buf(), database })
    }

    /// Installs a staged state: syncs it, renames it, syncs the directory and swaps the handle. Quarantines the old
    /// file if it is corrupt. Blocking.
    pub(crate) fn replace(&self, staged: StagedState) -> io::Result<()> {
        let StagedState { path, database } = staged;
        database.sync().map_err(storage_error)?;
        let dir = self.path.parent().unwrap_or(Path::new("."));
        if *self.corrupt.borrow() {
            quarantine(&self.path, dir);
        }
        std::fs::rename(path, &self.path)?;
        // A failure here is fatal: the old file is unlinked, so further changes to it would be lost.
        let old = self.swap(dir, database).inspect_err(|_| self.failed.store(true, Ordering::Release))?;
        // Closing the old file syncs it, so do that outside the lock.
        drop(old);
        Ok(())
    }

    /// Switches to a database that was already renamed into place, and returns the old one.
    fn swap(&self, dir: &Path, database: Database) -> io::Result<Database> {
        std::fs::File::open(dir)?.sync_all()?;
        let index =
            StateFile::read_meta(&database.read().map_err(storage_error)?)?.last_log_id.map_or(0, |id| id.index);
        let old = {
            let mut current = self.database.write();
            // Divergence and corruption applied only to the old file.
            self.divergence_status.send_replace(DivergenceStatus::InSync);
            self.journal.lock().unsubscribe();
            self.availability_journal.lock().unsubscribe();
            self.install_count.fetch_add(1, Ordering::Relaxed);
            self.suspended.store(false, Ordering::Release);
            self.corrupt.send_replace(false);
            std::mem::replace(&mut *current, report_corruption(database, &self.check_requested))
        };
        self.refresh_format_level()?;
        self.refresh_own_member();
        self.dirty.send_replace(0);
        self.delivered.send_replace(index);
        self.notify_all(index);
        tracing::info!(log_index = index, "snapshot installed");
        Ok(old)
    }
}

/// Hard-links a state file into `data/damaged` before it is replaced. Overwrites any previously quarantined state.
pub(crate) fn quarantine(file: &Path, data: &Path) {
    let (dir, link) = (data.join("damaged"), data.join("damaged/state.redb"));
    let linked = std::fs::create_dir_all(dir)
        .and_then(|()| ignore_not_found(std::fs::remove_file(&link)))
        .and_then(|()| std::fs::hard_link(file, link));
    if let Err(error) = linked {
        tracing::warn!(code = "corrupt_state_backup_failed", %error, "failed to quarantine the corrupt state file");
    }
}
