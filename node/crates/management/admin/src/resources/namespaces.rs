//! Namespaces: the prefixes that teams run themselves. Each child module adds one part of a namespace.

pub mod access;
pub mod activity;
pub mod changes;
pub mod overview;
pub mod policy;
pub mod webhooks;

use schemars::JsonSchema;
use serde::Deserialize;

use crate::resources::paging::Listing;

#[derive(Clone, Debug, Deserialize, JsonSchema)]
pub struct NamespaceName {
    pub namespace: String,
}

/// Selects a page of a namespace's list.
#[derive(Clone, Debug, Default, Deserialize, JsonSchema)]
pub struct NamespaceListing {
    pub namespace: String,
    #[serde(flatten)]
    pub listing: Listing,
}
