//! Downloads the images under a prefix as an OCI layout in a tar file.

use std::sync::Arc;

use admin::export::{Options, export, to_tar};
use admin::operation::Operation;
use admin::visibility::Visibility;
use axum::body::Body;
use boxed::boxed;
use schemars::JsonSchema;
use serde::Deserialize;

use crate::context::Context;
use crate::error::Error;
use crate::route::{Download, Route};
use crate::syntax::describe_prefix;

pub(crate) fn routes() -> Vec<Route> {
    let summary = "Download the images under a prefix that the caller may pull, as an OCI layout";
    vec![Route::file("/export", "exportImages", summary, "application/x-tar", download).needs(Operation::Export)]
}

#[derive(Clone, Debug, Default, Deserialize, JsonSchema)]
pub struct ExportImages {
    pub prefix: Option<String>,
    /// Export what exists of images that lack a blob or a child manifest.
    pub allow_incomplete: Option<bool>,
}

#[boxed]
pub async fn download(context: &Context, input: ExportImages) -> Result<Download, Error> {
    context.authorize(Operation::Export)?;
    let (viewer, prefix) = (context.viewer(), input.prefix.unwrap_or_default());
    // A role shows metadata, but allows no pulls by itself.
    if !Visibility::of(Arc::clone(viewer.access()), viewer.name()).covers(&prefix) {
        let message = format!("an export needs permission to pull from {}", describe_prefix(&prefix));
        return Err(context.denied(message, "grant this account pull on the prefix"));
    }
    let options = Options {
        prefix,
        allow_incomplete: input.allow_incomplete.unwrap_or_default(),
        allow_incomplete_syntax: "allow_incomplete=true",
        dry_run: context.is_dry_run(),
        ..Options::default()
    };
    let parts = export(context.services(), viewer.origin(&context.address), options).await?;
    Ok(Download { name: "export.tar".to_owned(), size: None, body: Body::from_stream(to_tar(parts)) })
}
