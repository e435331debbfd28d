//! Overrides of gates. Callers without a role see one only in the verdict on its image.

use boxed::boxed;
use itertools::Itertools as _;
use schemars::JsonSchema;
use serde::Deserialize;
use state::rows;

use crate::supply_chain::gates::overrides;
use crate::types::{GateOverride, SetGateOverrideRequest};
use crate::{Change, Context, Error, Listing, Operation, Page};

const REASON_BYTES_MAX: usize = rows::GateOverride::REASON_BYTES_MAX;
const TTL_MS_MAX: u64 = rows::GateOverride::TTL_MS_MAX;

#[derive(Clone, Debug, Deserialize, JsonSchema)]
pub struct ImageDigest {
    pub repository: String,
    pub digest: String,
}

#[derive(Clone, Debug, Deserialize, JsonSchema)]
pub struct PutOverride {
    pub repository: String,
    pub digest: String,
    /// Everyone who may see the image can read it.
    #[schemars(length(min = 1, max = REASON_BYTES_MAX))]
    pub reason: String,
    /// Each request starts the lifetime again.
    #[schemars(range(min = 1, max = TTL_MS_MAX))]
    pub ttl_ms: u64,
}

#[boxed]
pub async fn list(context: &Context, input: Listing) -> Result<Page<GateOverride>, Error> {
    context.authorize(Operation::ListGateOverrides)?;
    let scan = move |context: &Context| {
        // The cursors do not sort like the overrides, so they must not be compared.
        let listing = Listing { after: None, ..input.clone() };
        let following = overrides::following(context.view(), "", input.start())?;
        Ok(following.process_results(|all| listing.page(all, overrides::cursor))?)
    };
    context.blocking(scan).await
}

#[boxed]
pub async fn put(context: &Context, input: PutOverride) -> Result<Change, Error> {
    let PutOverride { repository, digest, reason, ttl_ms } = input;
    overrides::parse_image(&repository, &digest)?;
    context.run(&SetGateOverrideRequest { repository, digest, reason, ttl_ms, remove: false }).await
}

#[boxed]
pub async fn delete(context: &Context, ImageDigest { repository, digest }: ImageDigest) -> Result<Change, Error> {
    context.run(&SetGateOverrideRequest { repository, digest, remove: true, ..Default::default() }).await
}
