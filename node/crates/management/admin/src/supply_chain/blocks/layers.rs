//! Chooses the layers that a block refuses.

use std::collections::BTreeSet;

use domain::{Digest, RepositoryName};
use state::View;

use crate::supply_chain::base_image::{BaseImage, is_empty_layer};
use crate::{Context, Error};

/// The images with another base that a refusal names.
const NAMED_MAX: usize = 3;

#[derive(Default)]
pub(super) struct Layers {
    pub(super) digests: BTreeSet<Digest>,
    /// The platforms whose top layers are unknown.
    pub(super) missing: Option<String>,
}

/// True if the registry has the digest as a config or a layer.
pub(super) fn is_blob(view: &View, digest: &Digest) -> Result<bool, Error> {
    Ok(view.blob(digest)?.is_some() || !view.manifests_with(digest)?.is_empty())
}

/// The digest itself, unless it is known as a manifest. An unknown digest may turn out to be a layer.
pub(super) async fn of_digest(context: &Context, digest: Digest) -> Result<Layers, Error> {
    let find = move |context: &Context| {
        let view = context.view();
        let mut holder = None;
        for repository in view.repositories_with(&digest)? {
            if holder.is_none() && view.contains_blob(&repository, &digest)? {
                holder = Some(repository);
            }
        }
        Ok((view.repository_keeping(&digest)?.is_some(), holder))
    };
    let (is_manifest, holder) = context.blocking(find).await?;
    if is_manifest {
        return Ok(Layers::default());
    }
    if is_empty_layer(context, holder.as_ref(), digest).await? {
        let message = format!("{digest} cannot be blocked, because it is an empty layer, which unrelated images share");
        return Err(Error::precondition(message, "block the image, or a layer that has files"));
    }
    Ok(Layers { digests: [digest].into(), missing: None })
}

/// The top layer of each platform that is not empty. Fails if an image with another base has one of them.
pub(super) async fn of_base(context: &Context, repository: &RepositoryName, digest: Digest) -> Result<Layers, Error> {
    let base = BaseImage::load(context, repository, digest).await?;
    let mut layers = Layers { digests: BTreeSet::new(), missing: base.describe_missing() };
    for platform in &base.platforms {
        for layer in platform.iter().rev() {
            if !is_empty_layer(context, Some(repository), *layer).await? {
                layers.digests.insert(*layer);
                break;
            }
        }
    }
    if layers.digests.is_empty() {
        let cause = layers.missing.unwrap_or_else(|| "it has no layer with files".to_owned());
        let message = format!("the images built on {repository}@{digest} cannot be found, because {cause}");
        return Err(Error::precondition(message, "block only the image, without --derived"));
    }
    context.blocking(move |context| check_unshared(context.view(), &base, &layers.digests).map(|()| layers)).await
}

fn check_unshared(view: &View, base: &BaseImage, layers: &BTreeSet<Digest>) -> Result<(), Error> {
    for layer in layers {
        let mut others = Vec::new();
        for (repository, digest) in view.manifests_with(layer)? {
            if !base.is_base_of(view, &repository, &digest)? {
                let tag = view.tags_of(&repository, &digest, 1)?.pop();
                others.push(tag.map_or_else(|| format!("{repository}@{digest}"), |tag| format!("{repository}:{tag}")));
            }
        }
        if !others.is_empty() {
            let named = others[..others.len().min(NAMED_MAX)].join(", ");
            let more = if others.len() > NAMED_MAX { " and more" } else { "" };
            let message =
                format!("nothing was blocked, because images with another base have its top layer too: {named}{more}");
            let hint =
                format!("block the images one by one, or block {layer} to refuse every image that has this layer");
            return Err(Error::precondition(message, hint));
        }
    }
    Ok(())
}
