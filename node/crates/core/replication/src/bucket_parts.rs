//! Tells the operator when the part of a shared bucket that a former member wrote can be deleted. The node does not
//! delete it, because earlier backups refer to it.

use std::sync::Arc;
use std::time::Duration;

use blobs::handle::SectionContents;
use consensus::ReadConsistency;
use parking_lot::Mutex;
use runtime::clock;
use state::View;
use state::rows::MemberState;

use crate::context::Context;
use crate::deletion_guard::DeletionGuard;
use crate::metadata::Metadata;
use crate::model::error::BoxError;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How soon a node notices that the operator has deleted a part.
const LIST_INTERVAL: Duration = Duration::from_secs(60);

/// Directories of this node's bucket that belong to former members.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FormerParts {
    /// The remaining members are still copying from these.
    pub in_use: Vec<String>,
    pub unused: Vec<String>,
}

#[derive(Clone)]
pub(crate) struct PartTracker {
    pub(crate) context: Context,
    pub(crate) metadata: Metadata,
    pub(crate) guard: Arc<DeletionGuard>,
    pub(crate) parts: Arc<Mutex<FormerParts>>,
}

fn classify(view: &View, sections: Vec<SectionContents>, is_confirmed: bool) -> Result<FormerParts, BoxError> {
    let stores = view.stores()?;
    let mut staying = view.members()?;
    staying.retain(|member| member.state != MemberState::Leaving);
    // A member without a store may be about to open any part.
    let is_settled = staying.iter().all(|member| stores.iter().any(|store| store.open && store.member == member.id));
    let mut parts = FormerParts::default();
    for SectionContents { store, directories, .. } in sections {
        match stores.iter().find(|row| row.id == store) {
            Some(row) if staying.iter().all(|member| member.id != row.member) => parts.in_use.extend(directories),
            None if is_settled && is_confirmed => parts.unused.extend(directories),
            _ => {}
        }
    }
    Ok(parts)
}

impl PartTracker {
    pub(crate) async fn run(self) {
        let work = async {
            self.guard.adopted.cancelled().await;
            let mut previous = None;
            let mut due = None;
            while !self.context.blobs.is_on_disk() {
                let inputs = self.inputs();
                if inputs != previous {
                    self.parts.lock().unused.clear();
                }
                if inputs.is_some() && (inputs != previous || due.is_some_and(|due| clock::now() >= due)) {
                    let parts = self.list().await.ok();
                    due = (parts != Some(FormerParts::default())).then(|| clock::now() + LIST_INTERVAL);
                    *self.parts.lock() = parts.unwrap_or_default();
                }
                previous = inputs;
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        self.context.tasks.token().run_until_cancelled(work).await;
    }

    /// What [`classify`] depends on, apart from the bucket. `None` without quorum.
    fn inputs(&self) -> Option<impl PartialEq + Send + use<>> {
        let view = self.metadata.reads.local_view().ok().filter(|_| self.metadata.reads.quorum().has_quorum)?;
        Some((view.stores().ok()?, view.members().ok()?.len(), self.guard.is_unconfirmed()))
    }

    async fn list(&self) -> Result<FormerParts, BoxError> {
        let sections = self.context.blobs.occupied_sections().await?;
        if sections.is_empty() {
            return Ok(FormerParts::default());
        }
        self.guard.watermark.check().await?;
        let view = self.metadata.reads.view(ReadConsistency::Linearizable, None).await?;
        // A member that restored metadata has never known may hold the images of a newer backup.
        let next_member = view.meta()?.map_or(0, |meta| meta.next_member);
        let known = sections.into_iter().filter(|section| section.creator.0 < next_member).collect();
        classify(&view, known, !self.guard.is_unconfirmed())
    }
}
