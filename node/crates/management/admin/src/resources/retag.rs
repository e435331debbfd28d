//! Gives an image another tag, or promotes it to another repository.

use boxed::boxed;
use domain::limits::REPOSITORY_NAME_BYTES_MAX;
use schemars::JsonSchema;
use serde::Deserialize;

use crate::syntax::REPOSITORY;
use crate::types::{RetagImageRequest, RetagImageResponse};
use crate::{Change, Context, Error};

/// `If-Match` and `If-None-Match` apply to the tag that is set.
#[derive(Deserialize, JsonSchema)]
pub struct RetagInput {
    pub repository: String,
    /// A tag or a digest.
    pub reference: String,
    /// The tag to set.
    pub tag: String,
    /// Copies the image there, with its platforms, referrers and signatures. The default is the same repository.
    #[schemars(length(max = REPOSITORY_NAME_BYTES_MAX), pattern(REPOSITORY.pattern))]
    pub target_repository: Option<String>,
}

#[boxed]
pub async fn retag(context: &Context, input: RetagInput) -> Result<Change<RetagImageResponse>, Error> {
    let RetagInput { repository, reference, tag, target_repository } = input;
    let target_repository = target_repository.unwrap_or_default();
    context.run(&RetagImageRequest { repository, reference, tag, target_repository, dry_run: false }).await
}
