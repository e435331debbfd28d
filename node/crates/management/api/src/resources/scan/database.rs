//! The settings and the state of the advisory database.

use admin::operation::Operation;
use admin::types::{ScanDatabase, ScanDatabaseSettings, SetScanDatabaseRequest, SetScanDatabaseResponse};
use boxed::boxed;
use domain::units::exact_duration;
use policy::scanning::{MAX_AGE_DEFAULT_MS, MAX_AGE_MS_MAX, MAX_AGE_MS_MIN};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::change::{Change, Write};
use crate::cli_command::CliCommand;
use crate::context::Context;
use crate::error::Error;
use crate::route::{NoInput, Route};
use crate::settings::Settings;

const SUBJECT: &str = "the advisory database";

pub(super) fn routes() -> Vec<Route> {
    let path = "/scan/database";
    vec![
        Route::get(path, "getScanDatabase", "Show the advisory database", get).needs(Operation::ShowScanDatabase),
        Route::put(path, "putScanDatabase", "Choose the advisory database", put).needs(Operation::SetScanDatabase),
        Route::delete(path, "deleteScanDatabase", "Stop using an advisory database", delete)
            .needs(Operation::SetScanDatabase),
    ]
}

#[derive(Clone, Debug, Serialize, JsonSchema)]
#[schemars(rename = "AdvisoryDatabase")]
pub struct Database {
    pub artifact: String,
    pub java: Option<String>,
    pub max_age_ms: u64,
    /// The manifest of the database in use. Null until a worker has accepted one.
    pub digest: Option<String>,
    /// Increases with each database that is activated.
    pub generation: u64,
    /// When the database in use was built.
    pub built_ms: Option<u64>,
    pub stale: bool,
    /// The tag's digest, while it waits for a worker's check.
    pub candidate: Option<String>,
    /// Why the tag's digest was not activated.
    pub rejection: Option<String>,
    /// Missing artifacts, and broad grants that allow replacing the database.
    pub warnings: Vec<String>,
}

#[derive(Clone, Debug, Deserialize, JsonSchema)]
pub struct PutDatabase {
    /// `REPOSITORY:TAG` of Trivy's advisory database in this registry.
    pub artifact: String,
    /// `REPOSITORY:TAG` of Trivy's Java index.
    pub java: Option<String>,
    /// A database that was built longer ago is stale. The default is seven days.
    #[schemars(range(min = MAX_AGE_MS_MIN, max = MAX_AGE_MS_MAX))]
    pub max_age_ms: Option<u64>,
}

fn present(text: String) -> Option<String> {
    (!text.is_empty()).then_some(text)
}

fn find(context: &Context) -> Result<ScanDatabase, Error> {
    let unknown = || Error::not_found("no advisory database is set", "choose one with a PUT");
    admin::scan::database::describe(context.view())?.ok_or_else(unknown)
}

fn options(settings: &ScanDatabaseSettings) -> Settings {
    Settings::default()
        .with_argument("artifact", &settings.artifact)
        .with("java", present(settings.java.clone()))
        .with("max-age", [exact_duration(settings.max_age_ms)])
}

#[boxed]
pub async fn get(context: &Context, _: NoInput) -> Result<Database, Error> {
    context.authorize(Operation::ShowScanDatabase)?;
    let ScanDatabase { settings, digest, generation, built_ms, stale, candidate, rejection, .. } = find(context)?;
    let ScanDatabaseSettings { artifact, java, max_age_ms } = settings.unwrap_or_default();
    Ok(Database {
        artifact,
        java: present(java),
        max_age_ms,
        digest: present(digest),
        generation,
        built_ms,
        stale,
        candidate: present(candidate),
        rejection: present(rejection),
        warnings: admin::scan::database::warnings(context.services(), context.view())?,
    })
}

async fn begin(context: &Context) -> Result<Write, Error> {
    context.authorize(Operation::SetScanDatabase)?;
    context.begin(None).await
}

async fn store(write: &Write, settings: Option<ScanDatabaseSettings>) -> Result<SetScanDatabaseResponse, Error> {
    let request = SetScanDatabaseRequest { remove: settings.is_none(), settings };
    admin::scan::database::set(write.services(), write.origin(), request).await.map_err(|error| write.refused(error))
}

#[boxed]
pub async fn put(context: &Context, PutDatabase { artifact, java, max_age_ms }: PutDatabase) -> Result<Change, Error> {
    let write = begin(context).await?;
    let max_age_ms = max_age_ms.unwrap_or(MAX_AGE_DEFAULT_MS);
    let new = ScanDatabaseSettings { artifact, java: java.unwrap_or_default(), max_age_ms };
    let old = admin::scan::database::describe(write.view())?.and_then(|database| database.settings);
    let details = options(&new).diff(old.as_ref().map(options).as_ref());
    let command = options(&new).append_to(CliCommand::new("scan database set").arg(&new.artifact));
    if details.is_empty() {
        return Ok(write.kept(SUBJECT, command));
    }
    let SetScanDatabaseResponse { revision, warnings } = store(&write, Some(new)).await?;
    let change = write.changed(revision, format!("Set {SUBJECT}"), command)?;
    Ok(Change { created: old.is_none(), details, warnings, ..change })
}

#[boxed]
pub async fn delete(context: &Context, _: NoInput) -> Result<Change, Error> {
    let write = begin(context).await?;
    find(&write)?;
    let SetScanDatabaseResponse { revision, warnings } = store(&write, None).await?;
    let command = CliCommand::new("scan database remove");
    Ok(write.changed(revision, format!("Remove {SUBJECT}"), command)?.with_warnings(warnings))
}
