//! Copies whole images from the source of a cut-over.
//!
//! The local tag moves only after all children have arrived. If the source dies halfway, the tag still names an image
//! that can be pulled.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use domain::manifest::walk::{Limits, Parts, Visit, Walk};
use domain::manifest::{self, Child};
use domain::{Digest, Reference, RepositoryName, Tag};
use futures_util::{StreamExt as _, stream};
use registry::Condition;
use runtime::TaskKind;
use state::View;
use tokio::time::timeout;

use super::Lookups;
use crate::answer::{Content, Mode};
use crate::blob;
use crate::health::{Failure, FailureKind};
use crate::source::Source;

/// The timeouts bound the number of manifests.
const LIMITS: Limits = Limits { depth: 8, manifests: usize::MAX };
/// Background copies on one node. The import's next pass copies the images beyond this limit.
const COPIES_MAX: usize = 16;
/// Concurrent downloads for one image.
const BLOBS_MAX: usize = 4;
const COPY_TIMEOUT: Duration = Duration::from_hours(1);
/// How long a pull waits for the copy before it gets the source's manifest.
const PULL_WAIT: Duration = Duration::from_millis(500);
/// How long a push waits for its children.
const PUSH_WAIT: Duration = Duration::from_secs(12);

pub(crate) async fn parse(body: Bytes, media_type: Option<String>) -> Result<manifest::Manifest, Failure> {
    let parsed = runtime::spawn_blocking(move || manifest::parse(&body, media_type.as_deref())).await;
    parsed.map_err(Failure::other)?.map_err(Failure::other)
}

pub(crate) async fn parse_parts(body: Bytes, media_type: Option<String>) -> Result<Parts, Failure> {
    let children = parse(body.clone(), media_type).await?.children;
    runtime::spawn_blocking(move || Parts::classify(children, &body)).await.map_err(Failure::other)
}

/// A manifest whose children are being copied.
struct OpenManifest {
    /// `None` for the root, which the caller stores.
    content: Option<Content>,
    is_complete: bool,
}

impl Lookups {
    /// Returns true if the copy finished immediately.
    pub(super) async fn copy_in_background(
        self: &Arc<Self>,
        source: &Source,
        content: &Content,
        tag: Option<(Tag, Condition)>,
    ) -> bool {
        let id = (source.repository.clone(), content.digest);
        let is_admitted = !source.is_below_reserve() && {
            let mut copying = self.copying.lock();
            copying.len() < COPIES_MAX && copying.insert(id.clone())
        };
        if !is_admitted {
            return false;
        }
        let (lookups, source, content) = (self.clone(), source.clone(), content.clone());
        let work = self.tasks.run_to_completion(TaskKind::Transfer, "cutover copy", async move {
            let copy = timeout(COPY_TIMEOUT, lookups.copy_image(&source, &content, tag));
            let result = lookups.tasks.token().run_until_cancelled(copy).await;
            lookups.copying.lock().remove(&id);
            if let Some(Ok(Err(error))) = &result {
                tracing::debug!(repository = %id.0, digest = %id.1, %error, "image left to the next import pass");
            }
            result == Some(Ok(Ok(true)))
        });
        timeout(PULL_WAIT, work).await == Ok(Some(true))
    }

    /// Fetches the children of a pushed manifest that only the source has. Blob downloads outlast the wait.
    pub(crate) async fn copy_for_push(self: &Arc<Self>, source: &Source, parts: Parts) -> Result<(), Failure> {
        let Ok(result) = timeout(PUSH_WAIT, self.copy_children(source, parts)).await else {
            let message = format!("parts of this image are still being fetched from {}; push again", source.remote);
            return Err(Failure::new(FailureKind::RateLimited, message));
        };
        result.map(drop)
    }

    /// Returns false if the source lacks a part of the image, or it was deleted here.
    pub(super) async fn copy_image(
        self: &Arc<Self>,
        source: &Source,
        content: &Content,
        tag: Option<(Tag, Condition)>,
    ) -> Result<bool, Failure> {
        let Some(parts) = self.parts_to_copy(source, content).await? else { return Ok(false) };
        let is_complete = self.copy_children(source, parts).await?;
        if is_complete {
            self.put(source, content, tag).await.map_err(Failure::other)?;
        }
        Ok(is_complete)
    }

    /// `None` if the manifest was deleted here.
    async fn parts_to_copy(&self, source: &Source, content: &Content) -> Result<Option<Parts>, Failure> {
        if source.is_overridden(&self.reads.local_view()?, &Reference::Digest(content.digest))? {
            return Ok(None);
        }
        parse_parts(content.body.clone(), Some(content.media_type.clone())).await.map(Some)
    }

    async fn copy_children(self: &Arc<Self>, source: &Source, parts: Parts) -> Result<bool, Failure> {
        let mut walk = Walk::new(LIMITS);
        self.open_manifest(&mut walk, source, None, parts).await?;
        loop {
            let is_copied = match walk.advance().expect("the root is still open").map_err(Failure::other)? {
                Visit::Child(child) => self.open_child(&mut walk, source, child).await?,
                Visit::Finished(OpenManifest { content: None, is_complete }) => return Ok(is_complete),
                Visit::Finished(OpenManifest { is_complete: false, .. }) => false,
                Visit::Finished(OpenManifest { content: Some(content), .. }) => {
                    self.put(source, &content, None).await.map_err(Failure::other)?;
                    walk.mark_complete(content.digest);
                    true
                }
            };
            walk.current().expect("the root is still open").is_complete &= is_copied;
        }
    }

    /// Copies a manifest's missing blobs, and gives its missing child manifests to the walk.
    async fn open_manifest(
        &self,
        walk: &mut Walk<OpenManifest>,
        source: &Source,
        content: Option<Content>,
        parts: Parts,
    ) -> Result<(), Failure> {
        let view = self.reads.local_view()?;
        let repository = source.repository.clone();
        let select = move || -> Result<_, Failure> {
            Ok((missing(&view, &repository, parts.manifests)?, missing(&view, &repository, parts.blobs)?))
        };
        let (mut manifests, blobs) = runtime::spawn_blocking(select).await.map_err(Failure::other)??;
        let copies =
            stream::iter(blobs).map(|child| async move { (self.copy_blob(source, child.digest).await, child) });
        let mut copies = copies.buffer_unordered(BLOBS_MAX);
        let mut is_complete = true;
        while let Some((is_copied, child)) = copies.next().await {
            match is_copied {
                // The media type of an index entry may be wrong.
                Ok(false) | Err(_) if child.may_be_manifest => manifests.push(child),
                // A foreign layer is copied only if the source itself holds it.
                Ok(false) if child.is_external => {}
                result => is_complete &= result?,
            }
        }
        walk.open(OpenManifest { content, is_complete }, manifests);
        Ok(())
    }

    /// Returns false if the source lacks the child, or it was deleted here.
    async fn open_child(
        self: &Arc<Self>,
        walk: &mut Walk<OpenManifest>,
        source: &Source,
        child: Child,
    ) -> Result<bool, Failure> {
        let content = match self.body(source, child.digest, Mode::Cached).await {
            Ok(Some(content)) => content,
            // The entry may be a blob. Some registries fail on reading one as a manifest.
            Ok(None) => return self.copy_blob(source, child.digest).await,
            Err(failure) => return self.blobs.ensure(source, child.digest).await.map(|_| true).or(Err(failure)),
        };
        let Some(parts) = self.parts_to_copy(source, &content).await? else { return Ok(false) };
        self.open_manifest(walk, source, Some(content), parts).await.map(|()| true)
    }

    async fn copy_blob(&self, source: &Source, digest: Digest) -> Result<bool, Failure> {
        match self.blobs.ensure(source, digest).await {
            Ok(_) => Ok(true),
            Err(blob::Error::NotFound) => Ok(false),
            Err(error) => Err(Failure::other(error)),
        }
    }
}

/// The children that the repository does not have completely.
fn missing(view: &View, repository: &RepositoryName, children: Vec<Child>) -> Result<Vec<Child>, Failure> {
    let mut missing = Vec::new();
    for child in children {
        let is_present = if child.may_be_manifest && view.manifest(repository, &child.digest)?.is_some() {
            !view.is_partial(repository, &child.digest)?
        } else {
            view.contains_blob(repository, &child.digest)? && !view.holders(&child.digest)?.is_empty()
        };
        missing.extend((!is_present).then_some(child));
    }
    Ok(missing)
}
