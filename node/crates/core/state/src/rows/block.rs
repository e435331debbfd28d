//! Blocks, which refuse an image or a layer in every repository (format level 20 and later).

use std::collections::BTreeSet;

use domain::Digest;

use super::{GateOverride, LastChange};

/// The limits are part of the format level.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Block {
    pub reason: String,
    /// The platform images of an index, which are refused with it.
    pub parts: Vec<Digest>,
    pub changed: LastChange,
    /// Every image that has one of these blobs is refused. This field and the following ones need format level 21.
    pub layers: Vec<Digest>,
    /// The configs and layers of the blocked manifests. Each is refused unless another image uses it.
    pub blobs: Vec<Digest>,
    /// The name under which the image was blocked. Empty if no repository had it.
    pub image: String,
    /// The Unix time of the last change, in the registry that made it. A site lifts its copy only for a later removal.
    /// It is 0 if that registry keeps no record of removals.
    pub since_ms: u64,
}

impl Block {
    pub const COUNT_MAX: usize = 10_000;
    /// Below format level 21.
    pub const PARTS_MAX: usize = 1_000;
    /// For each of `parts`, `layers` and `blobs`. It is four times the entries of the largest index.
    pub const DIGESTS_MAX: usize = 16_384;
    /// The repositories for which one change causes an event.
    pub const IMAGES_MAX: usize = 1_000;
    pub const REASON_BYTES_MAX: usize = GateOverride::REASON_BYTES_MAX;

    /// [`Block::since_ms`], or the time of this registry's own change if there is none.
    pub(crate) fn effective_since_ms(&self) -> u64 {
        if self.since_ms > 0 { self.since_ms } else { self.changed.at_ms.max(1) }
    }
}

/// The block that refuses a manifest or a blob.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ActiveBlock {
    /// The block's own digest, which may be that of an index or a layer.
    pub digest: Digest,
    /// The import that has copied the block. Empty for this cluster's own.
    pub import: String,
    pub reason: String,
    /// The blocked layer, if that is the cause.
    pub layer: Option<Digest>,
    pub changed: LastChange,
}

/// What one or more manifests reference.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ImageParts {
    pub manifests: BTreeSet<Digest>,
    pub blobs: BTreeSet<Digest>,
}

impl ImageParts {
    /// Each child comes with whether it is a manifest.
    pub fn of(children: impl IntoIterator<Item = (Digest, bool)>) -> ImageParts {
        let mut parts = ImageParts::default();
        for (digest, is_manifest) in children {
            if is_manifest { &mut parts.manifests } else { &mut parts.blobs }.insert(digest);
        }
        parts
    }
}
