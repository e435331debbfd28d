//! The record of one migration from a source registry to the cluster.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use tests::history::Name;

use super::Attempt;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Cutover {
    /// The same name at the source and in the cluster.
    pub(crate) repository: String,
    /// Begin and end of each command that waited for a complete pass of the import.
    pub(crate) passes: Vec<(u64, u64)>,
    pub(crate) tags: BTreeMap<String, TagHistory>,
    /// Why the migration did not finish.
    pub(crate) failure: Option<String>,
}

/// A tag has one writer, so its writes are in order.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct TagHistory {
    pub(crate) source_writes: Vec<TagWrite>,
    pub(crate) cluster_writes: Vec<TagWrite>,
    pub(crate) pulls: Vec<Pull>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct TagWrite {
    /// `None` deletes the tag.
    pub(crate) digest: Option<Name>,
    pub(crate) attempt: Attempt,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Pull {
    /// The request for the manifest.
    pub(crate) attempt: Attempt,
    /// The response had a warning that it may be out of date.
    pub(crate) is_stale: bool,
    /// The digest of the complete image, `None` for an unknown tag, or why the pull failed.
    pub(crate) result: Result<Option<Name>, String>,
}
