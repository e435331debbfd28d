//! Limits the deletion of files whose blobs the metadata does not know.
//!
//! A crash leaves a few such files. Many mean that the metadata has gone backwards unnoticed. A sweep therefore counts
//! them all before it deletes any. If they exceed the budget, they are protected like those found after a restore.

use domain::ReplicaId;
use domain::deletion_budget::DeletionBudget;
use tracing::warn;

use super::{DeletionGuard, Pass};
use crate::context::cluster::blocking;
use crate::model::error::BoxError;
use crate::model::findings::FileCount;

const BUDGET_FILE: &str = "deletion-budget";
const PERCENT_PER_DAY: u32 = 1;
/// A smaller store has the budget of this one, because a single crashed push leaves a file for each running upload.
const REPLICAS_MIN: u64 = 1_000;
/// The budget stops growing at this size of the store, because crashes leave no more files in a larger one.
const REPLICAS_MAX: u64 = 10_000;

#[derive(Default)]
pub(super) struct UnknownFiles {
    pub(super) ids: Vec<ReplicaId>,
    pub(super) count: FileCount,
}

impl DeletionGuard {
    /// Approves or protects all unknown files of a complete sweep.
    pub(crate) async fn decide_unknown_files(&self, pass: &mut Pass) -> Result<(), BoxError> {
        let UnknownFiles { ids, count } = std::mem::take(&mut pass.unknown);
        if ids.is_empty() {
            return Ok(());
        }
        if pass.kept.unknown.files == 0 && self.charge_budget(count.files).await? {
            self.approved.lock().extend(ids);
            self.sweep_requested.notify_one();
            return Ok(());
        }
        self.protect(ids).await?;
        pass.kept.unknown.merge(&count);
        warn!(
            code = "too_many_unknown_files",
            files = count.files,
            bytes = count.bytes,
            "keeping files that the metadata does not know; if images are missing, restore a newer backup, and \
             otherwise run `cluster-cli recover --confirm`"
        );
        Ok(())
    }

    /// Returns false if the budget does not cover `files`.
    async fn charge_budget(&self, files: u64) -> Result<bool, BoxError> {
        let cluster = self.context.cluster.clone();
        let now_ms = cluster.time_ms()?;
        let held = blocking(move || cluster.count_held(REPLICAS_MAX)).await?.held;
        let path = self.metadata.reads.data_directory().join(BUDGET_FILE);
        let charge = move || {
            let saved = std::fs::read_to_string(&path).unwrap_or_default();
            let mut budget = DeletionBudget::parse(&saved).unwrap_or_default();
            let is_covered = files <= budget.available(held.clamp(REPLICAS_MIN, REPLICAS_MAX), PERCENT_PER_DAY, now_ms);
            budget.charge(if is_covered { files } else { 0 }, now_ms);
            atomic_file::write(&path, budget.encode()).map(|()| is_covered)
        };
        Ok(runtime::spawn_blocking(charge).await??)
    }
}
