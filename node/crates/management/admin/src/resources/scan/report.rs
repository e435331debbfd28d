//! The scan of one image. Whoever may see the image may see its findings, but its SBOM needs permission to pull.

use std::collections::{HashMap, HashSet};

use boxed::boxed;
use domain::Digest;
use schemars::JsonSchema;
use serde::Deserialize;

use crate::resources::contents::{authorize_pull, file_name};
use crate::resources::download::Download;
use crate::supply_chain::scan::report::{self, Overview, REQUEST_WAIT};
use crate::types::{ShowScanRequest, ShowScanResponse};
use crate::{Context, Error};

pub use crate::supply_chain::scan::report::show;

#[boxed]
pub async fn get(context: &Context, request: ShowScanRequest) -> Result<ShowScanResponse, Error> {
    show(context, request, REQUEST_WAIT).await
}

/// By digest.
pub type Overviews = HashMap<String, Overview>;

/// What the state says about each image, without reading a document.
#[boxed]
pub async fn overviews(context: &Context, repository: &str, digests: HashSet<String>) -> Result<Overviews, Error> {
    let repository = context.visible_repository(repository)?;
    let read = move |context: &Context| {
        let mut overviews = Overviews::new();
        for text in digests {
            let digest = Digest::parse(&text).map_err(Error::internal)?;
            overviews.insert(text, report::overview(context.view(), &repository, digest)?);
        }
        Ok(overviews)
    };
    context.blocking(read).await
}

#[derive(Deserialize, JsonSchema)]
pub struct SbomInput {
    repository: String,
    reference: String,
}

#[boxed]
pub async fn download_sbom(context: &Context, input: SbomInput) -> Result<Download, Error> {
    let SbomInput { repository, reference } = input;
    let name = authorize_pull(context, &repository)?;
    let (image, json) = report::sbom(context, &name, &reference).await?;
    Ok(Download::of(file_name(&repository, &image, "cdx.json"), json.into()))
}
