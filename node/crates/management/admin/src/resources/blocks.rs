//! Blocks, and the images that were built on another. Callers without a role see a block only as a mark on its images.

use boxed::boxed;
use domain::Digest;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::images::inventory::QUERY_CHARS_MAX;
use crate::supply_chain::{blocks, derived};
use crate::types::{
    Block, FoundImage, ListBlocksRequest, ListBlocksResponse, ListDerivedImagesRequest, ListDerivedImagesResponse,
    SetBlockRequest, SetBlockResponse,
};
use crate::{Change, Context, Error, Operation};

const REASON_BYTES_MAX: usize = state::rows::Block::REASON_BYTES_MAX;

#[derive(Clone, Debug, Deserialize, JsonSchema)]
pub struct BlockName {
    pub digest: String,
}

#[derive(Clone, Debug, Deserialize, JsonSchema)]
pub struct CreateBlock {
    /// `REPOSITORY:TAG`, `REPOSITORY@DIGEST`, or the digest of a manifest or a layer.
    #[schemars(length(min = 1, max = 2 * QUERY_CHARS_MAX))]
    pub image: String,
    /// Every client that is refused sees it.
    #[schemars(length(min = 1, max = REASON_BYTES_MAX))]
    pub reason: String,
    /// Also blocks the images that were built on it, by its top layer that is not empty.
    #[serde(default)]
    pub derived: bool,
}

#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct BlockCoverage {
    pub block: Block,
    /// The first 1,000 stored images that the block covers, the deployed ones first. They have no packages.
    pub stored: Vec<FoundImage>,
    pub stored_count: u64,
    /// The part of `stored_count` that is deployed.
    pub deployed_count: u64,
}

#[boxed]
pub async fn list(context: &Context, request: ListBlocksRequest) -> Result<ListBlocksResponse, Error> {
    context.authorize(Operation::ListBlocks)?;
    context.blocking(move |context| blocks::list(context, request)).await
}

#[boxed]
pub async fn get(context: &Context, BlockName { digest }: BlockName) -> Result<BlockCoverage, Error> {
    context.authorize(Operation::ListBlocks)?;
    let digest =
        Digest::parse(&digest).map_err(|error| Error::invalid(error, "use a digest from the list of blocks"))?;
    let (block, covered) = context.blocking(move |context| blocks::show(context.view(), digest)).await?;
    let SetBlockResponse { stored, stored_count, deployed_count, .. } = covered;
    Ok(BlockCoverage { block, stored, stored_count, deployed_count })
}

#[boxed]
pub async fn create(context: &Context, input: CreateBlock) -> Result<Change<SetBlockResponse>, Error> {
    let CreateBlock { image, reason, derived } = input;
    context.run(&SetBlockRequest { image, reason, derived, ..Default::default() }).await
}

#[boxed]
pub async fn delete(context: &Context, BlockName { digest }: BlockName) -> Result<Change<SetBlockResponse>, Error> {
    context.run(&SetBlockRequest { image: digest, remove: true, ..Default::default() }).await
}

#[boxed]
pub async fn derived_images(
    context: &Context,
    request: ListDerivedImagesRequest,
) -> Result<ListDerivedImagesResponse, Error> {
    derived::list(context, request).await
}
