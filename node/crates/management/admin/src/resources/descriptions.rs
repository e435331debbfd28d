//! The description of a repository. Anyone who sees the repository can read it. Changing it needs `push`.

use boxed::boxed;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use state::{Resource, rows};

use super::deletions::RepositoryInput;
use crate::images::description::summary;
use crate::types::SetDescriptionRequest;
use crate::{Change, Context, Error};

#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct RepositoryDescription {
    pub repository: String,
    /// Markdown. Empty if there is none.
    pub description: String,
    /// When it was last changed. Null if there is none.
    pub updated_at_ms: Option<u64>,
    pub etag: Option<String>,
}

#[derive(Clone, Debug, Deserialize, JsonSchema)]
pub struct PutDescription {
    pub repository: String,
    /// Markdown of up to 16 KiB. Empty removes the description.
    #[schemars(length(max = rows::Description::BYTES_MAX))]
    pub description: String,
}

#[boxed]
pub async fn get(context: &Context, input: RepositoryInput) -> Result<RepositoryDescription, Error> {
    let name = context.existing_repository(&input.repository)?;
    let row = context.view().description(&name)?;
    Ok(RepositoryDescription {
        repository: input.repository,
        updated_at_ms: row.as_ref().map(|row| row.at_ms),
        description: row.map(|row| row.text).unwrap_or_default(),
        etag: context.etag(&Resource::Description(name))?,
    })
}

#[boxed]
pub async fn put(context: &Context, input: PutDescription) -> Result<Change, Error> {
    context.run(&SetDescriptionRequest { repository: input.repository, description: input.description }).await
}

/// The first line of the description of each repository, or an empty string.
pub(super) async fn summaries(context: &Context, repositories: Vec<String>) -> Result<Vec<String>, Error> {
    let read = move |context: &Context| {
        let mut lines = Vec::new();
        for name in &repositories {
            let row = context.visible_repository(name).ok().map(|name| context.view().description(&name));
            lines.push(row.transpose()?.flatten().map(|row| summary(&row.text)).unwrap_or_default());
        }
        Ok(lines)
    };
    context.blocking(read).await
}
