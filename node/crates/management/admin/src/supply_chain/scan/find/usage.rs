//! Joins images with their pulls. A client that has an image cached only checks its index, so the use of an index
//! counts for everything in it.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use domain::{Digest, RegionId, RepositoryName};
use itertools::Itertools as _;
use state::view::{Error, View};

use crate::types::{FoundImage, RegionUse};

const TAGS_MAX: usize = 10;
/// The most indexes that are followed from one image.
const INDEXES_MAX: usize = 1000;

/// The image, and the indexes that contain it directly or through others.
fn with_indexes(view: &View, repository: &RepositoryName, image: Digest) -> Result<Vec<Digest>, Error> {
    let mut found = vec![image];
    let mut position = 0;
    while let Some(digest) = found.get(position).filter(|_| found.len() <= INDEXES_MAX) {
        let mut parents = view.parents(repository, digest, INDEXES_MAX)?;
        parents.retain(|parent| !found.contains(parent));
        found.extend(parents);
        position += 1;
    }
    Ok(found)
}

/// Adds to `used` those of `images` that are in one of its indexes. It starts from the side that needs fewer reads.
pub(super) fn include_children(
    view: &View,
    repository: &RepositoryName,
    mut used: BTreeSet<Digest>,
    images: impl Iterator<Item = Digest>,
) -> Result<BTreeSet<Digest>, Error> {
    let (direct, undecided): (BTreeSet<Digest>, BTreeSet<Digest>) = images.partition(|image| used.contains(image));
    if undecided.len() >= used.len() - direct.len() {
        return with_children(view, repository, used);
    }
    for image in undecided {
        if with_indexes(view, repository, image)?.iter().any(|index| used.contains(index)) {
            used.insert(image);
        }
    }
    Ok(used)
}

/// The manifests, and those that they contain directly or through others.
pub(super) fn with_children(
    view: &View,
    repository: &RepositoryName,
    mut found: BTreeSet<Digest>,
) -> Result<BTreeSet<Digest>, Error> {
    let mut pending = found.iter().copied().collect_vec();
    while let Some(digest) = pending.pop() {
        let children = view.children(repository, &digest)?.into_iter().filter(|child| child.manifest);
        pending.extend(children.map(|child| child.digest).filter(|child| found.insert(*child)));
    }
    Ok(found)
}

/// Everything about an image except its packages.
pub(crate) fn describe(view: &View, repository: &RepositoryName, image: Digest) -> Result<FoundImage, Error> {
    let mut tags = Vec::new();
    let mut last_used: BTreeMap<RegionId, u64> = BTreeMap::new();
    for digest in with_indexes(view, repository, image)? {
        if tags.len() <= TAGS_MAX {
            tags.extend(view.tags_of(repository, &digest, TAGS_MAX + 1)?);
        }
        for (region, pulls) in view.image_pulls(repository, &digest)?.0 {
            let at_ms = last_used.entry(region).or_default();
            *at_ms = pulls.last_used_ms().max(*at_ms);
        }
    }
    let mut used = Vec::new();
    for (id, last_used_at_ms) in last_used.into_iter().sorted_by_key(|(_, at_ms)| Reverse(*at_ms)) {
        let region = view.region(id)?.map_or_else(|| format!("removed region {id}"), |region| region.name.to_string());
        used.push(RegionUse { region, last_used_at_ms });
    }
    Ok(FoundImage {
        repository: repository.to_string(),
        digest: image.to_string(),
        has_more_tags: tags.len() > TAGS_MAX,
        tags: tags.iter().take(TAGS_MAX).map(ToString::to_string).collect(),
        used,
        deployed: crate::images::deployments::of_image(view, repository, &image)?,
        blocked: view.block_of(repository, &image)?.map(|block| block.reason).unwrap_or_default(),
        ..FoundImage::default()
    })
}
