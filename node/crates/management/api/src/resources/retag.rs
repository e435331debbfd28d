//! Gives an image another tag, or promotes it to another repository.

use admin::operation::Operation;
use admin::parse::{parse_repository, parse_tag};
use admin::types::{RetagImageRequest, RetagImageResponse};
use boxed::boxed;
use consensus::Origin;
use domain::RepositoryName;
use domain::limits::REPOSITORY_NAME_BYTES_MAX;
use health::images::image_name;
use schemars::JsonSchema;
use serde::Deserialize;
use state::Resource;
use state::rows::Actions;

use super::deletions::explain;
use crate::change::Change;
use crate::cli_command::CliCommand;
use crate::context::Context;
use crate::error::{Code, Error};
use crate::route::Route;
use crate::syntax::REPOSITORY;

pub(crate) fn routes() -> Vec<Route> {
    vec![Route::post(
        "/repositories/{repository}/images/{reference}/retag",
        "retagImage",
        "Give an image another tag, or promote it to another repository",
        retag,
    )]
}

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

/// `apply` checks the permissions again, and also the tag globs of the grants.
fn authorize(context: &Context, source: &RepositoryName, target: &RepositoryName) -> Result<(), Error> {
    context.visible_repository(source.as_str())?;
    // A role allows no pulls or pushes, so it must not move content to where others can pull it.
    if source == target && context.may(Operation::RetagImage) {
        return Ok(());
    }
    let hint = "ask an admin of the namespace for a grant";
    // Security control: promotion-source-permission
    if !context.viewer().permissions(source).actions.pull {
        return Err(context.denied(format!("this needs the `pull` permission on `{source}`"), hint));
    }
    if !context.viewer().permissions(target).actions.push {
        return Err(context.denied(format!("this needs the `push` permission on `{target}`"), hint));
    }
    Ok(())
}

#[boxed]
pub async fn retag(context: &Context, input: RetagInput) -> Result<Change<RetagImageResponse>, Error> {
    let RetagInput { repository, reference, tag, target_repository } = input;
    let source = parse_repository(&repository)?;
    let target = parse_repository(target_repository.as_deref().unwrap_or(&repository))?;
    authorize(context, &source, &target)?;
    let write = context.begin(Some(Resource::Tag(target.clone(), parse_tag(&tag)?))).await?;
    authorize(&write, &source, &target)?;
    if write.view().repository(&source)?.is_none() {
        return Err(Error::unknown_repository(source));
    }
    let command = CliCommand::new("tags copy").arg(image_name(&repository, &reference)).arg(format!("{target}:{tag}"));
    let origin = write.origin();
    // Security control: promotion-uses-grants
    let uses_role = origin.uses_role && source == target;
    let request =
        RetagImageRequest { repository, reference, tag, target_repository: target.to_string(), dry_run: false };
    let result = admin::retag::retag(write.services(), Origin { uses_role, ..origin }, request).await;
    let result =
        result.map_err(|error| prevent_retry(&write, explain(&write, target.as_str(), Actions::PUSH, error)))?;
    let change = if result.changed {
        write.changed(result.revision, &result.summary, command)?
    } else {
        write.unchanged(&result.summary, command)
    };
    let change = Change { created: result.previous_digest.is_none(), ..change };
    Ok(change.with_warnings(result.warnings.clone()).with_result(result))
}

/// Without a precondition, the request would be repeated automatically, which would undo the push that it lost against.
fn prevent_retry(context: &Context, error: Error) -> Error {
    let is_conflict = error.code == Code::PreconditionFailed && context.precondition.is_empty();
    if is_conflict { Error { code: Code::Conflict, ..error } } else { error }
}
