//! Reads what an import needs to complete a restore.

use std::collections::BTreeMap;

use domain::{Digest, RepositoryName, Tag};

use crate::apply::remote::restore::is_restored;
use crate::apply::tag_rank::{Age, Rank, last_push};
use crate::command::Ingest;
use crate::rows::{Manifest, RestorePoint, TagRow};
use crate::table::read::ReadState;
use crate::table::remote::{ReadRemotes as _, restore_point};
use crate::table::space::{KeyBuilder, Space};
use crate::table::trash::{self, TrashedManifest};
use crate::view::{Error, View};

impl View {
    /// `None` if the cluster was never restored or recovered.
    pub fn restore_point(&self) -> Result<Option<RestorePoint>, Error> {
        Ok(restore_point(&self.rows)?)
    }

    /// True for a write of an import that completes a restore.
    pub fn is_replay(&self, ingest: Option<&Ingest>) -> Result<bool, Error> {
        Ok(self.rows.is_replay(ingest)?)
    }

    /// True if the tag is as the backup or a restoring import left it.
    pub fn is_tag_restored(&self, repository: &RepositoryName, tag: &Tag, row: &TagRow) -> Result<bool, Error> {
        Ok(is_restored(&self.rows, &row.actor, row.revision, last_push(&self.rows, repository, tag, row)?)?)
    }

    /// Those of the first `limit` tags that retention ranks by the log, oldest first. Imported tags are not among them.
    pub fn tags_by_last_push(&self, repository: &RepositoryName, limit: usize) -> Result<Vec<(Tag, TagRow)>, Error> {
        let mut ranked = BTreeMap::new();
        for (tag, row) in self.tags(repository, None, limit)? {
            if let Age::Pushed { revision, .. } = Rank::of(&self.rows, repository, &tag, &row)?.age {
                ranked.insert((revision, tag), row);
            }
        }
        Ok(ranked.into_iter().map(|((_, tag), row)| (tag, row)).collect())
    }

    /// True if the manifest comes from the backup or a restoring import.
    pub fn is_manifest_restored(&self, row: &Manifest) -> Result<bool, Error> {
        Ok(is_restored(&self.rows, &row.actor, row.revision, row.revision)?)
    }

    /// Lists up to `limit` of the manifests in a repository's trash.
    pub fn manifests_in_trash(&self, repository: &RepositoryName, limit: usize) -> Result<Vec<Digest>, Error> {
        let prefix = KeyBuilder::new(Space::TrashManifests).repository(repository).build();
        Ok(self.rows.keys(&prefix, None, limit)?)
    }

    /// The blobs and the child manifests of a manifest in the trash.
    pub fn parts_in_trash(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> Result<(Vec<Digest>, Vec<Digest>), Error> {
        let row: Option<TrashedManifest> = self.rows.row(&trash::manifest_key(repository, digest))?;
        Ok(row.map(|row| (row.blobs, row.body.manifests().collect())).unwrap_or_default())
    }
}
