//! Reads local images in the order in which a registry accepts them.

use std::collections::HashMap;

use bytes::Bytes;
use domain::{Digest, RepositoryName, Tag, manifest};
use state::{View, rows};
use upstream::Descriptor;

use crate::context::Error;

const MANIFESTS_MAX: usize = 100_000;

/// The manifests of an image in levels, each after its children. The last level is the root. Empty if that is deleted.
pub(crate) fn push_order(view: &View, repository: &RepositoryName, root: Digest) -> Result<Vec<Vec<Digest>>, Error> {
    // Security control: block-mirror
    if let Some(block) = view.block_within(repository, root)? {
        let reason = domain::text::escape(&block.reason);
        return Err(Error::Image(format!("it is left out, because it is blocked: {reason}")));
    }
    let mut levels: Vec<Vec<Digest>> = Vec::new();
    let mut level_of = HashMap::new();
    // A manifest returns with its children once those have their levels.
    let mut pending: Vec<(Digest, Option<Vec<Digest>>)> = vec![(root, None)];
    while let Some((digest, children)) = pending.pop() {
        if let Some(children) = children {
            let highest: Option<usize> = children.iter().filter_map(|child| level_of.get(child).copied()).max();
            let level = highest.map_or(0, |highest| highest + 1);
            levels.resize_with(levels.len().max(level + 1), Vec::new);
            levels[level].push(digest);
            level_of.insert(digest, level);
        } else if !level_of.contains_key(&digest) && view.manifest(repository, &digest)?.is_some() {
            let children = Vec::from_iter(view.children(repository, &digest)?.iter().map(|child| child.digest));
            pending.push((digest, Some(children.clone())));
            pending.extend(children.into_iter().map(|child| (child, None)));
        }
        if level_of.len() + pending.len() > MANIFESTS_MAX {
            return Err(Error::Image(format!("the image has more than {MANIFESTS_MAX} parts")));
        }
    }
    Ok(levels)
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
