//! Reads local images in the order in which a registry accepts them.

use std::collections::HashSet;

use bytes::Bytes;
use domain::{Digest, RepositoryName, Tag, manifest};
use state::{View, rows};
use upstream::Descriptor;

use crate::context::Error;

const MANIFESTS_MAX: usize = 100_000;

/// The manifests of an image, each after its children.
pub(crate) fn push_order(view: &View, repository: &RepositoryName, root: Digest) -> Result<Vec<Digest>, Error> {
    // Security control: block-mirror
    if let Some(block) = view.block_within(repository, root)? {
        let reason = domain::text::escape(&block.reason);
        return Err(Error::Image(format!("it is left out, because it is blocked: {reason}")));
    }
    let (mut order, mut seen, mut pending) = (Vec::new(), HashSet::new(), vec![(root, false)]);
    while let Some((digest, is_expanded)) = pending.pop() {
        if is_expanded {
            order.push(digest);
        } else if view.manifest(repository, &digest)?.is_some() && seen.insert(digest) {
            pending.push((digest, true));
            pending.extend(view.children(repository, &digest)?.iter().map(|child| (child.digest, false)));
        }
        if order.len() + pending.len() > MANIFESTS_MAX {
            return Err(Error::Image(format!("the image has more than {MANIFESTS_MAX} parts")));
        }
    }
    Ok(order)
}

pub(crate) struct LocalManifest {
    pub(crate) descriptor: Descriptor,
    pub(crate) body: Bytes,
    /// The blobs that the repository has. The target decides whether it accepts a manifest without the others.
    pub(crate) blobs: Vec<(Digest, rows::Blob)>,
}

pub(crate) fn load(view: &View, repository: &RepositoryName, digest: Digest) -> Result<LocalManifest, Error> {
    let found = view.manifest(repository, &digest)?.zip(view.manifest_body(repository, &digest)?);
    let (row, body) = found.ok_or_else(|| Error::Image(format!("manifest {digest} was deleted during the push")))?;
    if manifest::digest_of(digest.algorithm(), &body) != digest {
        return Err(Error::Image(format!("manifest {digest} is corrupt in this region; run `cluster-cli verify`")));
    }
    let mut blobs = Vec::new();
    for child in view.children(repository, &digest)? {
        // A sparse manifest can name the blob of another repository, which must not leave the registry.
        if view.contains_blob(repository, &child.digest)? {
            blobs.extend(view.blob(&child.digest)?.map(|blob| (child.digest, blob)));
        }
    }
    let rows::Manifest { media_type, size, subject, artifact_type, .. } = row;
    let range = subject.and_then(|_| manifest::parse(&body, Some(&media_type)).ok()?.annotations);
    let annotations = range.and_then(|range| serde_json::from_slice(&body[range]).ok());
    let descriptor = Descriptor { digest, media_type, size, artifact_type, annotations };
    Ok(LocalManifest { descriptor, body, blobs })
}

/// The manifest whose referrers a tag such as `sha256-…` lists.
pub(crate) fn referrers_subject(tag: &Tag) -> Option<Digest> {
    Digest::parse(&tag.as_str().replacen('-', ":", 1)).ok()
}

/// The entries of an index that lists referrers.
pub(crate) fn listed_referrers(index: &[u8]) -> Vec<Descriptor> {
    let describe = |manifest::IndexEntry { digest, media_type, size, artifact_type, annotations }| {
        let annotations = annotations.and_then(|range| serde_json::from_slice(&index[range]).ok());
        Descriptor { digest, media_type, size, artifact_type, annotations }
    };
    manifest::index_entries(index).into_iter().map(describe).collect()
}
