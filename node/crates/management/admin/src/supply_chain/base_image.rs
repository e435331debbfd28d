//! The layers of an image on which others may be built.

use std::collections::BTreeSet;
use std::time::Duration;

use boxed::boxed;
use domain::{Digest, Reference, RepositoryName};
use futures_util::{StreamExt as _, stream};
use itertools::Itertools as _;
use runtime::clock::{self, Instant};
use state::View;
use state::rows::Block;

use crate::error::TAGS_HINT;
use crate::images::inventory::{Outline, read_small_blob};
use crate::{Context, Error};

/// For all the manifests that a cache lacks.
const FETCH_TIMEOUT: Duration = Duration::from_secs(10);
const FETCHES_MAX: usize = 4;
/// The platforms that a message names.
const NAMED_MAX: usize = 5;

pub(super) struct BaseImage {
    pub(super) digest: Digest,
    /// The layers of each platform, lowest first.
    pub(super) platforms: BTreeSet<Vec<Digest>>,
    /// The platforms whose manifests neither the repository nor its upstream has.
    missing: Vec<String>,
}

/// A tag in the trash counts, because a poisoned image is often deleted first.
pub(super) fn resolve(view: &View, repository: &RepositoryName, reference: &Reference) -> Result<Digest, Error> {
    match reference {
        Reference::Digest(digest) => Ok(*digest),
        Reference::Tag(tag) => {
            let hint = "check the tag, or name the image by its digest";
            view.kept_tag(repository, tag)?.ok_or_else(|| Error::unknown_image(repository, reference, hint))
        }
    }
}

fn stored_outline(view: &View, repository: &RepositoryName, digest: &Digest) -> Result<Option<Outline>, Error> {
    Ok(view.kept_manifest(repository, digest)?.map(|(_, body)| Outline::parse(&body)))
}

impl BaseImage {
    /// A cache has only the platforms that were pulled, so this reads the others from its upstream. It stores nothing.
    #[boxed]
    pub(super) async fn load(context: &Context, repository: &RepositoryName, digest: Digest) -> Result<Self, Error> {
        let mut base = BaseImage { digest, platforms: BTreeSet::new(), missing: Vec::new() };
        let deadline = clock::now() + FETCH_TIMEOUT;
        let mut seen = BTreeSet::from([digest]);
        let mut pending = vec![(digest, String::new())];
        while !pending.is_empty() {
            let reads = stream::iter(std::mem::take(&mut pending)).map(|(digest, platform)| {
                let reading = outline(context.clone(), repository.clone(), digest, deadline);
                async move { (digest, platform, reading.await) }
            });
            let mut reads = reads.buffered(FETCHES_MAX);
            while let Some((child, platform, outline)) = reads.next().await {
                match outline? {
                    None if child == digest => {
                        return Err(Error::unknown_image(repository, &Reference::Digest(digest), TAGS_HINT));
                    }
                    None if platform.is_empty() => base.missing.push(child.to_string()),
                    None => base.missing.push(platform),
                    Some(Outline { layers, platforms }) => {
                        base.platforms.extend((!layers.is_empty()).then_some(layers));
                        pending.extend(platforms.into_iter().filter(|(digest, _)| seen.insert(*digest)));
                    }
                }
                if seen.len() > Block::DIGESTS_MAX {
                    return Err(Error::precondition("the index has too many manifests", "name one of them by digest"));
                }
            }
        }
        Ok(base)
    }

    /// Says which platforms are unknown, if any.
    pub(super) fn describe_missing(&self) -> Option<String> {
        let names = self.missing.iter().take(NAMED_MAX).map(|name| domain::text::escape(name)).join(", ");
        let more = if self.missing.len() > NAMED_MAX { " and more" } else { "" };
        (!self.missing.is_empty()).then(|| format!("neither the repository nor an upstream has {names}{more}"))
    }

    /// True if a stored manifest begins with the layers of one of the platforms.
    pub(super) fn is_base_of(&self, view: &View, repository: &RepositoryName, digest: &Digest) -> Result<bool, Error> {
        let layers = stored_outline(view, repository, digest)?.map(|outline| outline.layers).unwrap_or_default();
        Ok(self.platforms.iter().any(|own| layers.starts_with(own)))
    }
}

async fn outline(
    context: Context,
    repository: RepositoryName,
    digest: Digest,
    deadline: Instant,
) -> Result<Option<Outline>, Error> {
    let name = repository.clone();
    if let Some(stored) = context.blocking(move |context| stored_outline(context.view(), &name, &digest)).await? {
        return Ok(Some(stored));
    }
    let fetching = context.services().cache.read_from_source(&repository, digest);
    let Ok(Ok(Some(body))) = tokio::time::timeout_at(deadline, fetching).await else { return Ok(None) };
    Ok(Some(runtime::spawn_blocking(move || Outline::parse(&body)).await?))
}

/// True for a layer without files, which unrelated images share. One that cannot be read is known by its digest.
pub(super) async fn is_empty_layer(
    context: &Context,
    repository: Option<&RepositoryName>,
    layer: Digest,
) -> Result<bool, Error> {
    if domain::manifest::is_empty_layer(&layer) {
        return Ok(true);
    }
    let Some(repository) = repository else { return Ok(false) };
    let blob = read_small_blob(context.services(), repository, layer, archive::empty_layer::BYTES_MAX).await?;
    Ok(runtime::spawn_blocking(move || blob.is_some_and(|blob| archive::empty_layer::is_empty(&blob))).await?)
}
