//! What is inside an image. Unlike its metadata, this needs permission to pull, which no role gives.

use std::time::Duration;

use boxed::boxed;
use bytes::Bytes;
use domain::{Digest, Reference, RepositoryName};
use schemars::JsonSchema;
use serde::Deserialize;
use state::outcome::BlockDenial;

use super::inventory;
use crate::error::TAGS_HINT;
use crate::images::inventory::{REQUEST_WAIT, add_contents, download_blob};
use crate::parse::parse_reference;
use crate::resources::download::Download;
use crate::types::{ShowImageRequest, ShowImageResponse};
use crate::{Context, Error};

pub fn may_pull(context: &Context, repository: &str) -> bool {
    RepositoryName::parse(repository).is_ok_and(|name| context.viewer().permissions(&name).actions.pull)
}

pub(crate) fn authorize_pull(context: &Context, repository: &str) -> Result<RepositoryName, Error> {
    let name = context.visible_repository(repository)?;
    // Security control: download-needs-pull
    if !may_pull(context, repository) {
        let message = format!("this needs permission to pull from `{name}`, which a role alone does not give");
        return Err(context.denied(message, "ask an admin of the namespace or an operator for `pull`"));
    }
    Ok(name)
}

/// Describes an image, and waits up to `wait` for its config or chart.
#[boxed]
pub async fn image(context: &Context, request: ShowImageRequest, wait: Duration) -> Result<ShowImageResponse, Error> {
    let mut shown = inventory::image(context, request).await?;
    // The query has read a newer state than `context`.
    let is_allowed = may_pull(&context.refreshed()?, &shown.repository);
    // Security control: contents-need-pull
    if is_allowed {
        add_contents(context.services(), &mut shown, wait).await?;
    }
    Ok(shown)
}

#[boxed]
pub async fn get_image(context: &Context, request: ShowImageRequest) -> Result<ShowImageResponse, Error> {
    image(context, request, REQUEST_WAIT).await
}

/// The digest and the bytes of a manifest, which may embed blobs.
#[boxed]
pub async fn manifest(context: &Context, request: ShowImageRequest) -> Result<(Digest, Bytes), Error> {
    let reference = parse_reference(&request.reference)?;
    let repository = authorize_pull(context, &request.repository)?;
    let read = move |context: &Context| {
        let view = context.view();
        view.repository(&repository)?.ok_or_else(|| Error::unknown_repository(&repository))?;
        let unknown = || Error::unknown_image(&repository, &reference, TAGS_HINT);
        let digest = match &reference {
            Reference::Tag(tag) => view.tag(&repository, tag)?.ok_or_else(unknown)?.digest,
            Reference::Digest(digest) => *digest,
        };
        let body = view.manifest_body(&repository, &digest)?.ok_or_else(unknown)?;
        // Security control: block-api-manifest
        if let Some(block) = view.block_of(&repository, &digest)? {
            return Err(Error::blocked(&BlockDenial::new(&repository, digest, block)));
        }
        Ok((digest, body))
    };
    context.blocking(read).await
}

#[boxed]
pub async fn download_manifest(context: &Context, request: ShowImageRequest) -> Result<Download, Error> {
    let repository = request.repository.clone();
    let (digest, body) = manifest(context, request).await?;
    Ok(Download::of(file_name(&repository, &digest, "manifest.json"), body))
}

#[derive(Deserialize, JsonSchema)]
pub struct SbomInput {
    repository: String,
    reference: String,
    /// The digest of one of the image's `sboms`. The default is the first.
    digest: Option<String>,
}

#[boxed]
pub async fn download_sbom(context: &Context, input: SbomInput) -> Result<Download, Error> {
    let SbomInput { repository, reference, digest } = input;
    let shown = inventory::image(context, ShowImageRequest { repository, reference }).await?;
    let repository = authorize_pull(&context.refreshed()?, &shown.repository)?;
    let sbom = shown.sboms.iter().find(|sbom| digest.as_ref().is_none_or(|digest| *digest == sbom.digest));
    let hint = "choose one of the image's `sboms`, or attach one with `oras attach` or `docker build --sbom=true`";
    let sbom = sbom.ok_or_else(|| Error::not_found("the image has no such SBOM", hint))?;
    let digest = Digest::parse(&sbom.digest).map_err(Error::internal)?;
    let name = file_name(&shown.repository, &digest, sbom_suffix(&sbom.media_type));
    let (size, chunks) = download_blob(context, &repository, digest).await?;
    Ok(Download { name, size: Some(size), body: chunks })
}

/// Has nothing of the publisher's own choice, such as a layer's title, which could name a program.
pub(super) fn file_name(repository: &str, digest: &Digest, suffix: &str) -> String {
    format!("{:.100}-{:.12}.{suffix}", repository.replace('/', "_"), digest.hex())
}

fn sbom_suffix(media_type: &str) -> &'static str {
    const SUFFIXES: [(&[&str], &str); 9] = [
        (&["in-toto"], "intoto.json"),
        (&["dsse"], "dsse.json"),
        (&["spdx", "json"], "spdx.json"),
        (&["spdx", "xml"], "spdx.xml"),
        (&["spdx"], "spdx"),
        (&["cyclonedx", "json"], "cdx.json"),
        (&["cyclonedx", "xml"], "cdx.xml"),
        (&["gzip"], "sbom.gz"),
        (&["json"], "sbom.json"),
    ];
    let found = SUFFIXES.into_iter().find(|(parts, _)| parts.iter().all(|part| media_type.contains(part)));
    found.map_or("sbom", |(_, suffix)| suffix)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_name_says_the_format_and_repeats_nothing_of_the_media_type() {
        let media_types = ["text/spdx+json", "application/vnd.cyclonedx+xml", "application/vnd.in-toto+json", "\".exe"];
        assert_eq!(media_types.map(sbom_suffix), ["spdx.json", "cdx.xml", "intoto.json", "sbom"]);
        assert_eq!(file_name("team/api", &Digest::Sha256([1; 32]), "sbom"), "team_api-010101010101.sbom");
    }
}
