//! Deletes the manifests that an export no longer has, so that a purged image cannot be pulled by its digest either.

use std::collections::{BTreeSet, HashSet};

use domain::{Digest, Reference, RepositoryName};

use super::scope::Scope;
use crate::failure::Failure;
use crate::pass::document::Document;
use crate::pass::{Mode, Pass};
use crate::source::{ENTRIES_MAX, SourceError};

impl Pass {
    pub(super) async fn prune_manifests(
        &self,
        scope: &Scope,
        source: &RepositoryName,
        target: &RepositoryName,
    ) -> Result<(), Failure> {
        let name = target.clone();
        let local = self.services.scan(move |view| view.manifests(&name, None, ENTRIES_MAX)).await?;
        let exported = self.exported_manifests(source, target).await?;
        let mut removed: BTreeSet<Digest> = local.into_iter().filter(|digest| !exported.contains(digest)).collect();
        self.spare_local_images(scope, target, &mut removed).await?;
        // Each round deletes the manifests that no remaining index contains.
        while !removed.is_empty() {
            for digest in removed.clone() {
                tokio::task::coop::consume_budget().await;
                if self.view()?.parents(target, &digest, ENTRIES_MAX)?.iter().any(|parent| removed.contains(parent)) {
                    continue;
                }
                removed.remove(&digest);
                self.announce(format_args!("deletes {target}@{digest}"));
                if self.mode == Mode::Copy {
                    let deleted = self
                        .services
                        .ingester
                        .delete(self.origin(None), target, &Reference::Digest(digest), None)
                        .await;
                    self.park(target.as_str(), &digest.to_string(), deleted.map_err(Failure::from))?;
                }
            }
        }
        Ok(())
    }

    /// The entries of the export, and the manifests that they contain.
    async fn exported_manifests(
        &self,
        source: &RepositoryName,
        target: &RepositoryName,
    ) -> Result<HashSet<Digest>, Failure> {
        let mut pending = match self.source.manifests(source).await {
            Err(SourceError::NotFound(_)) => Vec::new(),
            other => other?,
        };
        let mut exported = HashSet::new();
        while let Some(digest) = pending.pop() {
            tokio::task::coop::consume_budget().await;
            if !exported.insert(digest) {
                continue;
            }
            if self.view()?.manifest(target, &digest)?.is_some() {
                pending.extend(self.child_manifests(target, &digest)?);
                continue;
            }
            match Document::fetch(&*self.source, source, &Reference::Digest(digest)).await {
                Err(Failure::Missing(_)) => {}
                other => pending.extend(other?.manifests.iter().map(|child| child.digest)),
            }
        }
        Ok(exported)
    }

    fn child_manifests(&self, target: &RepositoryName, digest: &Digest) -> Result<Vec<Digest>, Failure> {
        let view = self.view()?;
        let mut children = Vec::new();
        for child in view.children(target, digest)? {
            children.extend(view.manifest(target, &child.digest)?.map(|_| child.digest));
        }
        Ok(children)
    }

    /// Takes out of `removed` what others wrote or a remaining tag needs, with its children and referrers.
    async fn spare_local_images(
        &self,
        scope: &Scope,
        target: &RepositoryName,
        removed: &mut BTreeSet<Digest>,
    ) -> Result<(), Failure> {
        let mut spared = Vec::new();
        for digest in removed.iter() {
            tokio::task::coop::consume_budget().await;
            if !self.is_prunable(scope, target, digest)? {
                spared.push(*digest);
            }
        }
        while let Some(digest) = spared.pop() {
            tokio::task::coop::consume_budget().await;
            if removed.remove(&digest) {
                spared.extend(self.child_manifests(target, &digest)?);
                spared.extend(self.view()?.referrer_digests(target, &digest, ENTRIES_MAX)?);
            }
        }
        Ok(())
    }

    fn is_prunable(&self, scope: &Scope, target: &RepositoryName, digest: &Digest) -> Result<bool, Failure> {
        let view = self.view()?;
        for tag in view.tags_of(target, digest, ENTRIES_MAX)? {
            // A dry run has not moved or deleted the job's tags.
            let row = view.tag(target, &tag)?.filter(|_| self.mode == Mode::Plan);
            if !row.map_or(Ok(false), |row| scope.owns_tag(&view, target, &tag, &row))?
                || self.is_protected(target, &tag)?
            {
                return Ok(false);
            }
        }
        Ok(view.manifest(target, digest)?.map_or(Ok(false), |row| scope.owns_manifest(&view, target, digest, &row))?)
    }
}
