//! Finds the manifests in a layout's `blobs/` that its index does not list. `cosign save` leaves referrers there, and
//! Docker 25 the images that it saved without a name.

use archive::layout::blob_path;
use bytes::Bytes;
use domain::limits::MANIFEST_BYTES_MAX;
use domain::manifest::{self, Manifest};
use domain::media_type::{OCI_INDEX, OCI_MANIFEST};
use domain::{Algorithm, Digest};

use super::files::{Files, confined};
use crate::failure::Failure;

/// These tools save a few images, not a registry.
const FILES_MAX: usize = 100_000;

fn parse(digest: &Digest, body: &[u8]) -> Option<Manifest> {
    let mut types = [None, Some(OCI_INDEX), Some(OCI_MANIFEST)].into_iter();
    types.find_map(|given| manifest::parse(body, given).ok()).filter(|_| Algorithm::Sha256.digest(body) == *digest)
}

/// Returns `None` for a file that cannot be a manifest.
async fn read_candidate(files: &Files, digest: &Digest) -> Result<Option<Bytes>, Failure> {
    let file = files.open(&blob_path(digest)).await?;
    if file.size > MANIFEST_BYTES_MAX as u64 || file.read_at(0, 1).await?.first() != Some(&b'{') {
        return Ok(None);
    }
    file.read(MANIFEST_BYTES_MAX as u64).await.map(Some)
}

/// Every intact manifest in `blobs/sha256`, whether it is listed or not, in the order of the digests.
pub(super) async fn manifests(files: &Files) -> Result<Vec<(Digest, Manifest)>, Failure> {
    let mut names = files.names("blobs/sha256", FILES_MAX + 1).await?;
    if names.len() > FILES_MAX {
        let message = format!("the archive has more than {FILES_MAX} blobs; save fewer images in each archive");
        return Err(Failure::Permanent(message));
    }
    names.sort();
    let mut found = Vec::new();
    for name in names {
        let Ok(digest) = Digest::parse(&format!("sha256:{name}")) else { continue };
        // An image that needs an unreadable file reports it.
        let Ok(Some(body)) = confined(read_candidate(files, &digest).await)? else { continue };
        let parsed = runtime::spawn_blocking(move || parse(&digest, &body)).await?;
        found.extend(parsed.map(|manifest| (digest, manifest)));
    }
    Ok(found)
}
