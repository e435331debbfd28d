//! Reads the reporters of deployed images and what their lists protect, and finds the images that a digest identifies.

use std::collections::BTreeSet;

use domain::manifest::config_digest;
use domain::{Digest, Reference, RepositoryName, Tag};

use super::{Error, View};
use crate::apply::deployment_refusal;
use crate::apply::deployments::{Deployments, Reporters};
use crate::apply::graph::Graph;
use crate::command::ImageName;
use crate::outcome::Refusal;
use crate::rows::{Deployment, DeploymentEntry, Reporter};
use crate::table::deployments::{list_key, list_prefix};
use crate::table::identity::named;
use crate::table::read::{ReadState as _, parse_key};
use crate::table::space::{KeyBuilder, Space};
use crate::table::trash::{Index, TrashedManifest};
use crate::table::{TABLE, space};

/// The indexes that a config identifies through one manifest.
const INDEXES_MAX: usize = 1_000;

impl View {
    /// Sorted by id.
    pub fn reporters(&self) -> Result<Vec<(String, Reporter)>, Error> {
        Ok(self.rows.all(Space::Reporters)?)
    }

    /// Like [`View::reporters`], from the id `first` on. They are read lazily.
    pub fn reporters_from(
        &self,
        first: &str,
    ) -> Result<impl Iterator<Item = Result<(String, Reporter), Error>> + use<>, Error> {
        self.rows_from::<String, Reporter>(Space::Reporters, &named(Space::Reporters, first))
    }

    pub fn reporter(&self, id: &str) -> Result<Option<Reporter>, Error> {
        Ok(self.rows.row(&named(Space::Reporters, id))?)
    }

    /// The list of a reporter, including the entries whose grace period has ended. Use `spawn_blocking`.
    pub fn reported(
        &self,
        id: &str,
        after: Option<&ImageName>,
        limit: usize,
    ) -> Result<Vec<(ImageName, Deployment)>, Error> {
        let entries = self.reported_entries(id, after, limit)?;
        Ok(entries.into_iter().map(|(image, entry)| (image, entry.deployment)).collect())
    }

    /// Like [`View::reported`], with the kinds of each entry.
    pub fn reported_entries(
        &self,
        id: &str,
        after: Option<&ImageName>,
        limit: usize,
    ) -> Result<Vec<(ImageName, DeploymentEntry)>, Error> {
        let after = after.map(|(repository, reference)| list_key(id, repository, reference));
        Ok(self.rows.list(&list_prefix(id).build(), after, limit)?)
    }

    /// Up to `limit` tags and digests of a repository that reporters protect, each with a reporter.
    pub fn deployments_in(&self, name: &RepositoryName, limit: usize) -> Result<Vec<(String, String)>, Error> {
        let now_ms = self.cluster_time_ms()?;
        let prefix = KeyBuilder::new(Space::Deployments).repository(name).build();
        let mut rows = self.rows.list::<String, Deployment>(&prefix, None, limit)?;
        rows.retain(|(_, row)| row.is_active(now_ms));
        let mut stored = Vec::new();
        for (reference, reporter) in rows.iter().filter_map(|(key, _)| key.split_once('\0')) {
            if Reference::parse(reference).map_or(Ok(false), |reference| self.contains(name, &reference))? {
                stored.push((reference.to_owned(), reporter.to_owned()));
            }
        }
        Ok(stored)
    }

    pub fn reporters_of(&self, repository: &RepositoryName, digest: &Digest) -> Result<Reporters, Error> {
        Ok(Deployments::of(&self.rows, repository)?.of_manifest(digest)?)
    }

    pub fn reporters_of_tag(&self, repository: &RepositoryName, tag: &Tag) -> Result<Reporters, Error> {
        Ok(Deployments::of(&self.rows, repository)?.of_tag(tag)?)
    }

    /// The tags and digests that any reporter protects, whether or not the repository has them. This is a scan.
    pub fn deployed_references(&self, repository: &RepositoryName) -> Result<Vec<Reference>, Error> {
        Ok(Deployments::of(&self.rows, repository)?.references()?)
    }

    /// The live manifests that those tags and digests name. This is a scan.
    pub fn deployed_manifests(&self, repository: &RepositoryName) -> Result<BTreeSet<Digest>, Error> {
        let deployments = Deployments::of(&self.rows, repository)?;
        let mut manifests = BTreeSet::new();
        for reference in deployments.references()? {
            if let Some(digest) = deployments.target(&reference)?
                && self.rows.contains_key(&space::manifest(repository, &digest))?
            {
                manifests.insert(digest);
            }
        }
        Ok(manifests)
    }

    /// The live and trashed manifests whose digests `is_wanted` selects. This is a scan.
    pub fn select_manifests(
        &self,
        repository: &RepositoryName,
        is_wanted: &dyn Fn(&Digest) -> bool,
    ) -> Result<Vec<Digest>, Error> {
        let live = self.select_keys(Space::Manifests, repository, is_wanted)?;
        Ok([live, self.select_keys(Space::TrashManifests, repository, is_wanted)?].concat())
    }

    /// The live and trashed manifests whose config `is_wanted` selects, and the indexes that list them. Each comes
    /// after that config. This is a scan.
    pub fn select_by_config(
        &self,
        repository: &RepositoryName,
        is_wanted: &dyn Fn(&Digest) -> bool,
    ) -> Result<Vec<(Digest, Digest)>, Error> {
        let graph = Graph { state: &self.rows, repository };
        let mut candidates = BTreeSet::new();
        for blob in self.select_keys(Space::BlobEntries, repository, is_wanted)? {
            candidates.extend(graph.live_parents(&blob, usize::MAX)?);
        }
        if !self.select_keys(Space::TrashBlobEntries, repository, is_wanted)?.is_empty() {
            let prefix = KeyBuilder::new(Space::TrashManifests).repository(repository).build();
            self.visit_rows(&prefix, |digest: Digest, trashed: TrashedManifest| {
                candidates.extend(trashed.blobs.iter().any(is_wanted).then_some(digest));
                Ok(())
            })?;
        }
        let mut found = Vec::new();
        for digest in candidates {
            let config = graph.node(&digest)?.and_then(|node| config_digest(&node.body.body));
            let Some(config) = config.filter(is_wanted) else { continue };
            let mut manifests = graph.live_parents(&digest, INDEXES_MAX)?;
            manifests.extend(graph.trashed_relatives(Index::Parents, &digest, INDEXES_MAX)?);
            found.extend(manifests.into_iter().chain([digest]).map(|manifest| (config, manifest)));
        }
        Ok(found)
    }

    fn select_keys(
        &self,
        space: Space,
        repository: &RepositoryName,
        is_wanted: &dyn Fn(&Digest) -> bool,
    ) -> Result<Vec<Digest>, Error> {
        let prefix = KeyBuilder::new(space).repository(repository).build();
        let mut selected = Vec::new();
        for entry in self.rows.scan_prefix(TABLE, &prefix)? {
            let digest: Digest = parse_key(&entry?.0, prefix.len())?;
            selected.extend(is_wanted(&digest).then_some(digest));
        }
        Ok(selected)
    }

    /// Why the repositories under a prefix must not be deleted, if one has a deployed image. Use `spawn_blocking`.
    pub fn deployment_refusal(&self, prefix: &str) -> Result<Option<Refusal>, Error> {
        let mut names = BTreeSet::from_iter(self.repositories_at(prefix)?);
        names.extend(self.trash_usage_under(prefix)?.into_iter().map(|(name, _)| name));
        Ok(names.iter().find_map(|name| deployment_refusal(&self.rows, name).transpose()).transpose()?)
    }
}
