//! Copies whole images from the source of a cut-over.
//!
//! The local tag moves only after all children have arrived. If the source dies halfway, the tag still names an image
//! that can be pulled.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use domain::manifest::{self, Child};
use domain::{Reference, Tag};
use futures_util::future::BoxFuture;
use futures_util::{StreamExt as _, stream};
use registry::Condition;
use runtime::TaskKind;
use tokio::time::timeout;

use super::Lookups;
use crate::answer::{Content, Mode};
use crate::blob;
use crate::health::{Failure, FailureKind};
use crate::source::Source;

/// The deepest nesting of indexes.
const DEPTH_MAX: usize = 8;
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
    let parsed = tokio::task::spawn_blocking(move || manifest::parse(&body, media_type.as_deref())).await;
    parsed.map_err(Failure::other)?.map_err(Failure::other)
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
            let copy = timeout(COPY_TIMEOUT, lookups.copy_image(&source, &content, tag, 0));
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
    pub(crate) async fn copy_for_push(self: &Arc<Self>, source: &Source, children: Vec<Child>) -> Result<(), Failure> {
        let Ok(result) = timeout(PUSH_WAIT, self.copy_children(source, children, 0)).await else {
            let message = format!("parts of this image are still being fetched from {}; push again", source.remote);
            return Err(Failure::new(FailureKind::RateLimited, message));
        };
        result.map(drop)
    }

    /// Returns false if the source lacks a part of the image, or it was deleted here.
    fn copy_image<'a>(
        self: &'a Arc<Self>,
        source: &'a Source,
        content: &'a Content,
        tag: Option<(Tag, Condition)>,
        depth: usize,
    ) -> BoxFuture<'a, Result<bool, Failure>> {
        Box::pin(async move {
            if depth > DEPTH_MAX {
                return Err(Failure::other(format!("indexes are nested more than {DEPTH_MAX} levels deep")));
            }
            if source.is_overridden(&self.reads.local_view()?, &Reference::Digest(content.digest))? {
                return Ok(false);
            }
            let parsed = parse(content.body.clone(), Some(content.media_type.clone())).await?;
            let is_complete = self.copy_children(source, parsed.children, depth).await?;
            if is_complete {
                self.put(source, content, tag).await.map_err(Failure::other)?;
            }
            Ok(is_complete)
        })
    }

    async fn copy_children(
        self: &Arc<Self>,
        source: &Source,
        children: Vec<Child>,
        depth: usize,
    ) -> Result<bool, Failure> {
        let (view, repository) = (self.reads.local_view()?, source.repository.clone());
        let select = move || -> Result<Vec<Child>, Failure> {
            let mut missing = Vec::new();
            for child in children.into_iter().filter(|child| !child.is_external) {
                let is_present = if child.may_be_manifest && view.manifest(&repository, &child.digest)?.is_some() {
                    !view.is_partial(&repository, &child.digest)?
                } else {
                    view.link(&repository, &child.digest)?.is_some_and(|link| link.present)
                        && !view.holders(&child.digest)?.is_empty()
                };
                missing.extend((!is_present).then_some(child));
            }
            Ok(missing)
        };
        let missing = tokio::task::spawn_blocking(select).await.map_err(Failure::other)??;
        // Nested indexes would multiply the concurrency.
        let concurrency = if missing.iter().any(|child| child.may_be_manifest) { 1 } else { BLOBS_MAX };
        let copies = stream::iter(missing).map(|child| self.copy_child(source, child, depth));
        let (mut copies, mut is_complete) = (copies.buffer_unordered(concurrency), true);
        while let Some(is_copied) = copies.next().await {
            is_complete &= is_copied?;
        }
        Ok(is_complete)
    }

    async fn copy_child(self: &Arc<Self>, source: &Source, child: Child, depth: usize) -> Result<bool, Failure> {
        if child.may_be_manifest {
            match self.body(source, child.digest, Mode::Cached).await {
                Ok(Some(content)) => return self.copy_image(source, &content, None, depth + 1).await,
                // The entries of a BuildKit cache index are blobs. Some registries fail on reading one as a manifest.
                Ok(None) => {}
                Err(failure) => return self.blobs.ensure(source, child.digest).await.map(|_| true).or(Err(failure)),
            }
        }
        match self.blobs.ensure(source, child.digest).await {
            Ok(_) => Ok(true),
            Err(blob::Error::NotFound) => Ok(false),
            Err(error) => Err(Failure::other(error)),
        }
    }
}
