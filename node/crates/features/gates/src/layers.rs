//! Lists the layers that may hold a signature of an image, one bounded page at a time.
//!
//! They are in the manifest under the image's `.sig` tag, and in its referrers.

use domain::{Digest, RepositoryName};
use signatures::{BLOB_BYTES_MAX, Candidate, Refusal, candidates, is_signature_type, signature_tag};
use state::command::PutManifest;
use state::rows;
use state::view::{self, View, tag_subject};

use crate::image::Image;

pub(crate) const ABSENT: &str = "the repository does not have its layer";
/// For one page. A request verifies only the first page.
const LAYERS_MAX: usize = 64;
const MANIFESTS_MAX: usize = 1024;
const MANIFEST_BYTES_MAX: usize = 8 << 20;

/// Where a page starts. It is only meaningful while the image's signatures stay the same.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Position {
    manifest: usize,
    layer: usize,
}

pub(crate) struct Layer {
    pub(crate) manifest: Digest,
    pub(crate) candidate: Candidate,
    /// The blob to read, or why the layer is skipped.
    pub(crate) blob: Result<rows::Blob, String>,
}

#[derive(Default)]
pub(crate) struct Page {
    pub(crate) layers: Vec<Layer>,
    pub(crate) next: Option<Position>,
}

/// The image for which a push may add a signature.
pub(crate) fn signed_image(put: &PutManifest) -> Option<Digest> {
    let tagged =
        put.tags.iter().find_map(|tag| tag_subject(tag).filter(|image| signature_tag(image).as_ref() == Some(tag)));
    let is_signature = put.artifact_type.as_deref().is_some_and(is_signature_type);
    tagged.or(put.subject.filter(|_| is_signature).map(|subject| subject.digest))
}

/// The newest layers of a manifest that is being pushed.
pub(crate) fn of_push(image: &Image, manifest: Digest, body: &[u8]) -> Result<Page, view::Error> {
    let mut page = Page::default();
    for candidate in candidates(body).into_iter().take(LAYERS_MAX) {
        page.layers.push(locate(&image.view, &image.repository, manifest, candidate)?);
    }
    Ok(page)
}

pub(crate) fn page(image: &Image, start: Position) -> Result<Page, view::Error> {
    let Image { view, repository, digest, .. } = image;
    let tagged = signature_tag(digest).map(|tag| view.tag(repository, &tag)).transpose()?.flatten();
    let tagged = tagged.map(|row| row.digest);
    let end = start.manifest + MANIFESTS_MAX;
    let manifests = tagged.into_iter().chain(view.referrer_digests(repository, digest, end + 1)?);
    let mut layers = Vec::new();
    let mut bytes = 0;
    for (index, manifest) in manifests.enumerate().skip(start.manifest) {
        if index == end || bytes > MANIFEST_BYTES_MAX {
            return Ok(Page { layers, next: Some(Position { manifest: index, layer: 0 }) });
        }
        let artifact_type = view.manifest(repository, &manifest)?.and_then(|row| row.artifact_type);
        if tagged != Some(manifest) && !artifact_type.as_deref().is_some_and(is_signature_type) {
            continue;
        }
        let body = view.manifest_body(repository, &manifest)?.unwrap_or_default();
        bytes += body.len();
        let first = if index == start.manifest { start.layer } else { 0 };
        for (layer, candidate) in candidates(&body).into_iter().enumerate().skip(first) {
            if layers.len() == LAYERS_MAX {
                return Ok(Page { layers, next: Some(Position { manifest: index, layer }) });
            }
            layers.push(locate(view, repository, manifest, candidate)?);
        }
    }
    Ok(Page { layers, next: None })
}

fn locate(
    view: &View,
    repository: &RepositoryName,
    manifest: Digest,
    candidate: Candidate,
) -> Result<Layer, view::Error> {
    // A sparse manifest can name any digest, and a reason would quote from another tenant's blob.
    let is_available = view.contains_blob(repository, &candidate.blob)?;
    let blob = match (candidate.check_size(), view.blob(&candidate.blob)?.filter(|_| is_available)) {
        (Err(refusal), _) => Err(refusal.to_string()),
        (Ok(()), None) => Err(ABSENT.to_owned()),
        (Ok(()), Some(blob)) if blob.size > BLOB_BYTES_MAX => Err(Refusal::TooLarge { size: blob.size }.to_string()),
        (Ok(()), Some(blob)) => Ok(blob),
    };
    Ok(Layer { manifest, candidate, blob })
}
