//! Lists the images that were built on another: those whose layers begin with the layers of one of its platforms.

use std::collections::BTreeMap;

use boxed::boxed;
use domain::manifest::is_empty_layer;
use domain::{Digest, RepositoryName};

use super::base_image::{self, BaseImage};
use super::scan::find::usage;
use crate::images::deployments;
use crate::paging::page_limit;
use crate::parse::parse_reference;
use crate::types::{ListDerivedImagesRequest, ListDerivedImagesResponse};
use crate::{Context, Error};

/// The list includes the image itself, and its copies.
#[boxed]
pub async fn list(context: &Context, request: ListDerivedImagesRequest) -> Result<ListDerivedImagesResponse, Error> {
    let reference = parse_reference(&request.reference)?;
    let limit = page_limit(request.limit)?;
    let repository = context.visible_repository(&request.repository)?;
    let digest = base_image::resolve(context.view(), &repository, &reference)?;
    let base = BaseImage::load(context, &repository, digest).await?;
    context.blocking(move |context| page(context, &base, &request.after, limit)).await
}

/// The visible manifests that have the top layer of a platform, by their cursors.
fn candidates(context: &Context, base: &BaseImage) -> Result<BTreeMap<String, (RepositoryName, Digest)>, Error> {
    let top_layers = base.platforms.iter().filter_map(|all| all.iter().rfind(|it| !is_empty_layer(it)));
    let mut found = BTreeMap::new();
    for layer in top_layers {
        for (repository, digest) in context.view().manifests_with(layer)? {
            // Security control: derived-images-visibility
            if context.visibility().includes(&repository) {
                found.insert(format!("{repository} {digest}"), (repository, digest));
            }
        }
    }
    Ok(found)
}

fn page(context: &Context, base: &BaseImage, after: &str, limit: usize) -> Result<ListDerivedImagesResponse, Error> {
    let view = context.view();
    let missing = base.describe_missing();
    let mut response = ListDerivedImagesResponse {
        revision: view.revision().0,
        digest: base.digest.to_string(),
        partial: missing.is_some(),
        warnings: Vec::from_iter(missing.map(|it| format!("{it}, so the images built on that are not listed"))),
        ..ListDerivedImagesResponse::default()
    };
    let mut last = None;
    for (cursor, (repository, digest)) in candidates(context, base)? {
        if cursor.as_str() <= after || !base.is_base_of(view, &repository, &digest)? {
            continue;
        }
        if response.items.len() == limit {
            response.next = last;
            break;
        }
        let mut image = usage::describe(view, &repository, digest)?;
        deployments::redact(context, &mut image.deployed);
        response.items.push(image);
        last = Some(cursor);
    }
    Ok(response)
}
