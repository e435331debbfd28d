//! The replicated record of what a mirror has sent from one repository to its target.
//!
//! A record is written before the request, and only if the target lacks the content. A worker that takes over therefore
//! knows all that its predecessor has sent.

mod group;

use consensus::{Origin, ProposeError};
use domain::{Algorithm, Digest, Reference, RepositoryName, manifest};
use futures_util::future::BoxFuture;
use runtime::pipeline;
use state::SAFE_DEFAULTS_LEVEL;
use state::command::{RemoteChange, SentBatch, SentItem, SentReport};
use state::outcome::{Refusal, RemoteRefusal};
use state::rows::PushMirror;

use self::group::GroupCommit;
use crate::context::{Context, Error};
use crate::settings::split_url;

const PAGE_ROWS: usize = 1_000;

/// An item with the digests to store for it.
type Record = (SentItem, Vec<Digest>);
/// Shared by all repositories of a mirror.
pub(crate) type RecordGroups = GroupCommit<Record>;

pub(crate) struct Ledger<'m> {
    groups: &'m RecordGroups,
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

fn commands(row: &PushMirror, records: Vec<Record>, has_batches: bool) -> Vec<RemoteChange> {
    let fence = row.claim.fence;
    if has_batches {
        let batch = |records: &[Record]| SentBatch { name: row.name.clone(), fence, records: records.to_vec() };
        return records.chunks(SentBatch::RECORDS_MAX).map(batch).map(RemoteChange::ReportSentBatch).collect();
    }
    let report = |(item, digests): Record| Box::new(SentReport { name: row.name.clone(), fence, item, digests });
    records.into_iter().map(report).map(RemoteChange::ReportSent).collect()
}

impl<'m> Ledger<'m> {
    pub(crate) fn new(
        groups: &'m RecordGroups,
        context: &'m Context,
        row: &'m PushMirror,
        local: &'m RepositoryName,
        remote: &RepositoryName,
    ) -> Self {
        Ledger { groups, context, row, local, target: target_id(&row.remote.url, remote) }
    }

    fn item(&self, reference: &Reference) -> SentItem {
        SentItem { repository: self.local.clone(), target: self.target, reference: reference.clone() }
    }

    pub(crate) fn sent(&self, reference: &Reference) -> Result<Vec<Digest>, Error> {
        Ok(self.context.reads.local_view()?.sent_digests(&self.row.name, &self.item(reference))?)
    }

    /// Returns true if that took a commit, which proves that the worker still had its claim.
    pub(crate) async fn record(&self, changes: Vec<(Reference, Vec<Digest>)>) -> Result<bool, Error> {
        let mut records = Vec::new();
        for (reference, digests) in changes {
            if self.sent(&reference)? != digests {
                records.push((self.item(&reference), digests));
            }
        }
        if records.is_empty() {
            return Ok(false);
        }
        match self.groups.commit(records, |records| self.write(records)).await {
            Err(ProposeError::Refused(Refusal::Remote(RemoteRefusal::StaleClaim | RemoteRefusal::NotFound(_)))) => {
                Err(Error::Fenced)
            }
            result => Ok(result.map(|()| true)?),
        }
    }

    fn write(&self, records: Vec<Record>) -> BoxFuture<'_, Result<(), ProposeError>> {
        Box::pin(async move {
            let has_batches = self.context.reads.format_level() >= SAFE_DEFAULTS_LEVEL;
            let mut proposals = Vec::new();
            for change in commands(self.row, records, has_batches) {
                proposals.push(self.context.propose(Origin::system(), change));
            }
            pipeline::try_run_all(proposals).await.map(drop)
        })
    }

    pub(crate) async fn forget(&self, reference: &Reference) -> Result<(), Error> {
        self.record(vec![(reference.clone(), Vec::new())]).await.map(drop)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_share_log_entries_once_the_format_allows_it() {
        let repository = RepositoryName::parse("app").expect("valid");
        let item = SentItem { repository, target: 1, reference: Reference::Digest(Digest::Sha256([1; 32])) };
        let records = vec![(item, Vec::new()); SentBatch::RECORDS_MAX + 1];
        let entries = |has_batches| commands(&PushMirror::default(), records.clone(), has_batches).len();
        assert_eq!([true, false].map(entries), [2, records.len()]);
    }
}
