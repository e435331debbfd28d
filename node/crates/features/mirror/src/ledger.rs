//! The replicated record of what a mirror has sent from one repository to its target.
//!
//! A record is written before the request, and only if the target lacks the content. A worker that takes over therefore
//! knows all that its predecessor has sent.

use consensus::Origin;
use domain::{Algorithm, Digest, Reference, RepositoryName, manifest};
use state::command::{RemoteChange, SentItem, SentReport};
use state::rows::PushMirror;

use crate::context::{Context, Error};
use crate::settings::split_url;

const PAGE_ROWS: usize = 1_000;

pub(crate) struct Ledger<'m> {
    context: &'m Context,
    row: &'m PushMirror,
    local: &'m RepositoryName,
    target: u64,
}

/// Records store this value, so it must not change.
fn target_id(url: &str, remote: &RepositoryName) -> u64 {
    let digest = manifest::digest_of(Algorithm::Sha256, format!("{}/{remote}", split_url(url).0).as_bytes());
    u64::from_be_bytes(digest.raw().first_chunk().copied().unwrap_or_default())
}

impl<'m> Ledger<'m> {
    pub(crate) fn new(
        context: &'m Context,
        row: &'m PushMirror,
        local: &'m RepositoryName,
        remote: &RepositoryName,
    ) -> Self {
        Ledger { context, row, local, target: target_id(&row.remote.url, remote) }
    }

    fn item(&self, reference: &Reference) -> SentItem {
        SentItem { repository: self.local.clone(), target: self.target, reference: reference.clone() }
    }

    pub(crate) fn sent(&self, reference: &Reference) -> Result<Vec<Digest>, Error> {
        Ok(self.context.reads.local_view()?.sent_digests(&self.row.name, &self.item(reference))?)
    }

    pub(crate) async fn record(&self, reference: &Reference, digests: Vec<Digest>) -> Result<(), Error> {
        if self.sent(reference)? != digests {
            let item = self.item(reference);
            let report = SentReport { name: self.row.name.clone(), fence: self.row.claim.fence, item, digests };
            Box::pin(self.context.propose(Origin::system(), RemoteChange::ReportSent(report.into()))).await?;
        }
        Ok(())
    }

    pub(crate) async fn forget(&self, reference: &Reference) -> Result<(), Error> {
        self.record(reference, Vec::new()).await
    }

    /// Advances `cursor` by one page, and returns the records of that page whose content was deleted here. Tags precede
    /// manifests. `None` at the end.
    pub(crate) async fn next_deleted(&self, cursor: &mut Option<Reference>) -> Result<Option<Vec<Reference>>, Error> {
        let name = self.row.name.clone();
        let (local, target) = (self.local.clone(), self.target);
        let last = cursor.take();
        let page = self.context.read(move |view| {
            let page = view.sent_references(&name, (&local, target), last, PAGE_ROWS)?;
            let mut deleted = Vec::new();
            for reference in &page {
                if !view.contains(&local, reference)? {
                    deleted.push(reference.clone());
                }
            }
            Ok((deleted, page.last().cloned()))
        });
        let (deleted, last) = page.await?;
        *cursor = last;
        Ok(cursor.is_some().then_some(deleted))
    }
}
