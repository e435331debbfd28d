//! Deletes the manifests that the source no longer needs, so that their images cannot be pulled by digest either, and
//! garbage collection frees their layers.

use std::collections::{BTreeSet, HashSet};

use domain::{Digest, Reference, RepositoryName, Tag};
use runtime::pipeline;

use super::scope::{Manifests, Scope};
use crate::failure::Failure;
use crate::pass::{Mode, Pass};
use crate::source::ENTRIES_MAX;

impl Pass {
    pub(super) async fn prune_manifests(
        &self,
        scope: &Scope,
        source: &RepositoryName,
        target: &RepositoryName,
    ) -> Result<(), Failure> {
        let name = target.clone();
        let local = self.services.scan(move |view| view.manifests(&name, None, ENTRIES_MAX)).await?;
        let mut removed = BTreeSet::from_iter(local);
        if scope.manifests == Manifests::Unexported {
            let exported = self.with_children(scope, source, target, self.listed_manifests(source).await?).await?;
            removed.retain(|digest| !exported.contains(digest));
        }
        self.spare_local_images(scope, target, &mut removed).await?;
        if scope.manifests != Manifests::Unexported && !removed.is_empty() {
            let mut needed = self.listed_manifests(source).await?;
            needed.extend(self.images_without_local_tag(source, target).await?);
            let needed = self.with_children(scope, source, target, needed).await?;
            self.spare(target, Vec::from_iter(needed), &mut removed).await?;
        }
        if !removed.is_empty() {
            let deployed = Box::pin(self.select_deployed(source, target, &removed)).await?;
            self.spare(target, deployed, &mut removed).await?;
        }
        // Each round deletes the manifests that no remaining index contains.
        while !removed.is_empty() {
            let mut round = Vec::new();
            for &digest in &removed {
                tokio::task::coop::consume_budget().await;
                let parents = self.view()?.parents(target, &digest, ENTRIES_MAX)?;
                if !parents.iter().any(|parent| removed.contains(parent)) {
                    round.push(digest);
                }
            }
            let mut deletions = Vec::new();
            for digest in round {
                removed.remove(&digest);
                deletions.push(self.delete_manifest(target, digest));
            }
            pipeline::try_run_all(deletions).await?;
        }
        Ok(())
    }

    pub(super) async fn delete_manifest(&self, target: &RepositoryName, digest: Digest) -> Result<(), Failure> {
        self.announce(format_args!("deletes {target}@{digest}"));
        if self.mode == Mode::Copy {
            let _slot = self.deletion_slots.acquire().await;
            let reference = Reference::Digest(digest);
            let deleted = Box::pin(self.services.ingester.delete(self.origin(None), target, &reference, None)).await;
            let is_pruned = self.park(target.as_str(), &digest.to_string(), deleted.map_err(Failure::from))?;
            self.tally.lock().counts.manifests_pruned += u64::from(is_pruned == Some(true));
        }
        Ok(())
    }

    /// A registry lists none.
    async fn listed_manifests(&self, source: &RepositoryName) -> Result<Vec<Digest>, Failure> {
        match self.source.manifests(source).await {
            Err(Failure::Missing(_)) => Ok(Vec::new()),
            other => other,
        }
    }

    /// The source's images for the tags that have failed or are in conflict, and for those that a dry run would set.
    async fn images_without_local_tag(
        &self,
        source: &RepositoryName,
        target: &RepositoryName,
    ) -> Result<Vec<Digest>, Failure> {
        let planned = self.pruning.lock().planned.get(target).cloned().unwrap_or_default();
        let mut images: Vec<Digest> = planned.into_values().flatten().collect();
        let unsettled = self.tally.lock().unsettled(target.as_str());
        for name in unsettled {
            let Ok(tag) = Tag::parse(&name) else { continue };
            match self.request(&|| self.source.resolve(source, &tag)).await {
                Ok(digest) => images.push(digest),
                Err(failure) if failure.is_permanent() => {}
                Err(failure) => return Err(failure),
            }
        }
        Ok(images)
    }

    /// Adds the manifests that these contain, at any depth.
    async fn with_children(
        &self,
        scope: &Scope,
        source: &RepositoryName,
        target: &RepositoryName,
        mut pending: Vec<Digest>,
    ) -> Result<HashSet<Digest>, Failure> {
        let mut found = HashSet::new();
        while let Some(digest) = pending.pop() {
            tokio::task::coop::consume_budget().await;
            if !found.insert(digest) {
                continue;
            }
            if self.view()?.manifest(target, &digest)?.is_some() {
                pending.extend(self.child_manifests(target, &digest)?);
                continue;
            }
            match self.fetch_document(source, &Reference::Digest(digest)).await {
                Err(Failure::Missing(_)) => {}
                // The image is already listed as failed.
                Err(Failure::Permanent(_)) if scope.manifests != Manifests::Unexported => {}
                other => pending.extend(other?.manifests.iter().map(|child| child.digest)),
            }
        }
        Ok(found)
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
        self.spare(target, spared, removed).await
    }

    async fn spare(
        &self,
        target: &RepositoryName,
        mut spared: Vec<Digest>,
        removed: &mut BTreeSet<Digest>,
    ) -> Result<(), Failure> {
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
        if self.is_kept_by_block(target, *digest)? {
            return Ok(false);
        }
        let view = self.view()?;
        for tag in view.tags_of(target, digest, ENTRIES_MAX)? {
            // A dry run has not moved or deleted the job's tags.
            let is_planned = self.pruning.lock().planned.get(target).is_some_and(|tags| tags.contains_key(&tag));
            let would_go = is_planned || (self.mode == Mode::Plan && scope.manifests == Manifests::Unexported);
            let row = view.tag(target, &tag)?.filter(|_| would_go);
            if !row.map_or(Ok(false), |row| scope.owns_tag(&view, target, &tag, &row))?
                || self.is_protected(target, &tag)?
            {
                return Ok(false);
            }
        }
        Ok(view.manifest(target, digest)?.map_or(Ok(false), |row| scope.owns_manifest(&view, target, digest, &row))?)
    }
}
