//! Downloads the images under a prefix as an OCI layout in a tar file.

use std::sync::Arc;

use boxed::boxed;
use futures_util::TryStreamExt;
use schemars::JsonSchema;
use serde::Deserialize;

use crate::registries::export::{ExportStream, Options, export, to_tar};
use crate::resources::download::Download;
use crate::syntax::describe_prefix;
use crate::{Context, Error, Operation, Visibility};

#[derive(Clone, Debug, Default, Deserialize, JsonSchema)]
pub struct ExportImages {
    pub prefix: Option<String>,
    /// Export what exists of images that lack a blob or a child manifest.
    pub allow_incomplete: Option<bool>,
}

pub(crate) async fn start(context: &Context, options: Options) -> Result<ExportStream, Error> {
    context.authorize(Operation::Export)?;
    let viewer = context.viewer();
    // A role shows metadata, but allows no pulls by itself.
    if !Visibility::of(Arc::clone(viewer.access()), viewer.name()).covers(&options.prefix) {
        let message = format!("an export needs permission to pull from {}", describe_prefix(&options.prefix));
        return Err(context.denied(message, "grant this account pull on the prefix"));
    }
    export(context.services(), viewer.origin(&context.address), options).await
}

#[boxed]
pub async fn download(context: &Context, input: ExportImages) -> Result<Download, Error> {
    let options = Options {
        prefix: input.prefix.unwrap_or_default(),
        allow_incomplete: input.allow_incomplete.unwrap_or_default(),
        allow_incomplete_syntax: "allow_incomplete=true",
        dry_run: context.is_dry_run(),
        ..Options::default()
    };
    let parts = start(context, options).await?;
    Ok(Download { name: "export.tar".to_owned(), size: None, body: Box::pin(to_tar(parts).map_err(Error::internal)) })
}
