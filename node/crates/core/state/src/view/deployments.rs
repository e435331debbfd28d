//! Reads the reporters of deployed images, and what their lists protect.

use domain::{Digest, Reference, RepositoryName, Tag};

use super::{Error, View};
use crate::apply::deployment_refusal;
use crate::apply::deployments::{Deployments, Reporters};
use crate::command::ImageName;
use crate::outcome::Refusal;
use crate::rows::{Deployment, Reporter};
use crate::table::deployments::{list_key, list_prefix};
use crate::table::read::ReadState as _;
use crate::table::space::{KeyBuilder, Space};

impl View {
    /// Sorted by id.
    pub fn reporters(&self) -> Result<Vec<(String, Reporter)>, Error> {
        Ok(self.rows.all(Space::Reporters)?)
    }

    /// The list of a reporter, including the entries whose grace period has ended. Use `spawn_blocking`.
    pub fn reported(
        &self,
        id: &str,
        after: Option<&ImageName>,
        limit: usize,
    ) -> Result<Vec<(ImageName, Deployment)>, Error> {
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

    /// Why the repositories under a prefix must not be deleted, if one has a deployed image. Use `spawn_blocking`.
    pub fn deployment_refusal(&self, prefix: &str) -> Result<Option<Refusal>, Error> {
        let names = self.repositories_at(prefix)?;
        Ok(names.iter().find_map(|name| deployment_refusal(&self.rows, name).transpose()).transpose()?)
    }
}
