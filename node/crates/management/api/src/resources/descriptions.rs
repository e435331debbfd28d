//! The description of a repository. Whoever sees the repository reads it, and whoever may push changes it.

use admin::description::{normalize, summary};
use admin::operation::Operation;
use admin::types::SetDescriptionRequest;
use boxed::boxed;
use domain::RepositoryName;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use state::{Resource, rows};

use crate::change::Change;
use crate::cli_command::CliCommand;
use crate::context::Context;
use crate::error::Error;
use crate::route::Route;

/// Not below `/repositories/{repository}`, where it would hide every repository that is named `description`.
const PATH: &str = "/descriptions/{repository}";
/// A longer text goes into a file.
const ARGUMENT_BYTES_MAX: usize = 200;

pub(crate) fn routes() -> Vec<Route> {
    vec![
        Route::get(PATH, "getDescription", "Get the description of a repository", get),
        Route::put(PATH, "putDescription", "Set or remove the description of a repository", put),
    ]
}

#[derive(Clone, Debug, Deserialize, JsonSchema)]
pub struct DescriptionName {
    pub repository: String,
}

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

fn existing_repository(context: &Context, name: &str) -> Result<RepositoryName, Error> {
    let name = context.visible_repository(name)?;
    if context.view().repository(&name)?.is_some() { Ok(name) } else { Err(Error::unknown_repository(name)) }
}

#[boxed]
pub async fn get(context: &Context, input: DescriptionName) -> Result<RepositoryDescription, Error> {
    let name = existing_repository(context, &input.repository)?;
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
    let name = context.visible_repository(&input.repository)?;
    if !context.may(Operation::SetDescription) && !context.viewer().permissions(&name).actions.push {
        let message = format!("changing the description needs permission to push to `{name}`");
        return Err(context.denied(message, "ask an admin of the namespace or an operator for `push`"));
    }
    let write = context.begin(Some(Resource::Description(name.clone()))).await?;
    existing_repository(&write, &input.repository)?;
    let text = normalize(&input.description);
    let subject = format!("the description of {name}");
    let command = command(&name, text);
    if write.view().description(&name)?.map(|row| row.text).unwrap_or_default() == text {
        return Ok(write.kept(&subject, command));
    }
    let request = SetDescriptionRequest { repository: name.to_string(), description: text.to_owned() };
    let response = admin::description::set(write.services(), write.origin(), request).await;
    let revision = response.map_err(|error| write.refused(error))?.revision;
    if text.is_empty() {
        write.changed(revision, format!("Remove {subject}"), command)
    } else {
        write.stored(revision, &subject, command)
    }
}

fn command(name: &RepositoryName, text: &str) -> CliCommand {
    let command = CliCommand::new("repo describe").arg(name);
    if text.is_empty() {
        command.flag("--clear")
    } else if text.len() > ARGUMENT_BYTES_MAX || text.contains(domain::text::is_unprintable) {
        command.option("--file", "description.md")
    } else {
        command.option("--text", text)
    }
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
