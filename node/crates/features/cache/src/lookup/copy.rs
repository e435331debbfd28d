//! Copies whole images from the source of a cut-over.
//!
//! The local tag moves only after all children have arrived. If the source dies halfway, the tag still names an image
//! that can be pulled.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use domain::manifest::parts::Parts;
use domain::manifest::{self, Child};
use domain::{Reference, RepositoryName, Tag};
use futures_util::future::BoxFuture;
use futures_util::{StreamExt as _, stream};
use registry::Condition;
use remotes::TransferSlots;
use remotes::walk::{Limits, Walk};
use runtime::{TaskKind, pipeline};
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
/// Child manifests that all images copy concurrently.
pub(super) const MANIFESTS_MAX: usize = 64;
/// Concurrent downloads for one image.
const SMALL_BLOBS_MAX: u32 = 32;
const LARGE_BLOBS_MAX: u32 = 4;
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

/// False if the source lacks a part, or it was deleted here.
type Outcome = Result<bool, Failure>;

/// The copy of one image's parts. The children of an index are copied concurrently.
struct ImageCopy {
    lookups: Arc<Lookups>,
    source: Source,
    walk: Walk<Outcome>,
    blob_slots: TransferSlots,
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

    async fn copy_children(self: &Arc<Self>, source: &Source, parts: Parts) -> Outcome {
        let image = ImageCopy {
            lookups: self.clone(),
            source: source.clone(),
            walk: Walk::new(LIMITS, self.manifest_slots.clone()),
            blob_slots: TransferSlots::new(SMALL_BLOBS_MAX, LARGE_BLOBS_MAX),
        };
        image.copy_parts(parts, 0).await
    }
}

impl ImageCopy {
    /// Copies what is missing of a manifest that has `depth` indexes above it.
    fn copy_parts(&self, parts: Parts, depth: usize) -> BoxFuture<'_, Outcome> {
        Box::pin(async move {
            let view = self.lookups.reads.local_view()?;
            let repository = self.source.repository.clone();
            let select = move || -> Result<_, Failure> {
                Ok((missing(&view, &repository, parts.manifests)?, missing(&view, &repository, parts.blobs)?))
            };
            let (mut manifests, blobs) = runtime::spawn_blocking(select).await.map_err(Failure::other)??;
            let copies = stream::iter(blobs).map(|child| async move { (self.copy_blob(child.clone()).await, child) });
            let mut copies = copies.buffer_unordered(SMALL_BLOBS_MAX as usize);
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
            let mut visits = Vec::new();
            for child in manifests {
                visits.push(self.visit_child(child, depth + 1));
            }
            let are_copied = pipeline::try_run_all(visits).await?;
            Ok(is_complete && !are_copied.contains(&false))
        })
    }

    fn visit_child(&self, child: Child, depth: usize) -> BoxFuture<'_, Outcome> {
        Box::pin(async move {
            let digest = child.digest;
            // An index has thousands of these futures, so the large one is allocated only in its turn.
            let work = async move { self.copy_child(child, depth).await };
            self.walk.visit(digest, depth, work).await.map_err(Failure::other)?
        })
    }

    fn copy_child(&self, child: Child, depth: usize) -> BoxFuture<'_, Outcome> {
        Box::pin(async move {
            let ImageCopy { lookups, source, .. } = self;
            let content = match lookups.body(source, child.digest, Mode::Cached).await {
                Ok(Some(content)) => content,
                // The entry may be a blob. Some registries fail on reading one as a manifest.
                Ok(None) => return self.copy_blob(child).await,
                Err(failure) => return if self.copy_blob(child).await == Ok(true) { Ok(true) } else { Err(failure) },
            };
            let Some(parts) = lookups.parts_to_copy(source, &content).await? else { return Ok(false) };
            let is_complete = self.copy_parts(parts, depth).await?;
            if is_complete {
                lookups.put(source, &content, None).await.map_err(Failure::other)?;
            }
            Ok(is_complete)
        })
    }

    fn copy_blob(&self, child: Child) -> BoxFuture<'_, Outcome> {
        Box::pin(async move {
            let _slot = self.blob_slots.acquire(child.size).await;
            match self.lookups.blobs.ensure(&self.source, child.digest).await {
                Ok(_) => Ok(true),
                Err(blob::Error::NotFound) => Ok(false),
                Err(error) => Err(Failure::other(error)),
            }
        })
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
