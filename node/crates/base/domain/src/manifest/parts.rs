//! Tells the child manifests of a manifest from its blobs.

use std::collections::HashSet;

use super::{Child, index_entries, supported_type};
use crate::Digest;
use crate::media_type::is_schema1;

/// A manifest's children, by what their descriptors say they are.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Parts {
    /// Includes index entries without a media type.
    pub manifests: Vec<Child>,
    /// Includes the layers that a BuildKit cache lists in an index.
    pub blobs: Vec<Child>,
}

impl Parts {
    /// Classifies the `children` that were parsed from `body`.
    pub fn classify(children: Vec<Child>, body: &[u8]) -> Parts {
        let is_index = children.iter().any(|child| child.may_be_manifest);
        let mut layers = if is_index { index_entries(body) } else { Vec::new() };
        layers.retain(|entry| !is_manifest_type(&entry.media_type));
        let layers: HashSet<Digest> = layers.iter().map(|entry| entry.digest).collect();
        let (manifests, blobs) = children.into_iter().partition(|child| is_index && !layers.contains(&child.digest));
        Parts { manifests, blobs }
    }
}

fn is_manifest_type(media_type: &str) -> bool {
    media_type.is_empty() || is_schema1(media_type) || supported_type(media_type).is_ok()
}
