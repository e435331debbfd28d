//! The settings and the state of the advisory database.

use boxed::boxed;
use health::wire::non_empty;
use policy::scanning::{MAX_AGE_DEFAULT_MS, MAX_AGE_MS_MAX, MAX_AGE_MS_MIN};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::syntax::DIGEST;
use crate::types::{ScanDatabase, ScanDatabaseSettings, SetScanDatabaseRequest};
use crate::{Change, Context, Error, NoInput, Operation};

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
    /// The digest that a worker has rejected.
    pub rejected_digest: Option<String>,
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

#[derive(Clone, Debug, Deserialize, JsonSchema)]
pub struct AcceptDatabase {
    /// The database that was rejected because it lacks advisories of the active one.
    #[schemars(pattern(DIGEST.pattern))]
    pub digest: String,
}

fn find(context: &Context) -> Result<ScanDatabase, Error> {
    let unknown = || Error::not_found("no advisory database is set", "choose one with a PUT");
    crate::supply_chain::scan::database::describe(context.view())?.ok_or_else(unknown)
}

#[boxed]
pub async fn get(context: &Context, _: NoInput) -> Result<Database, Error> {
    context.authorize(Operation::ShowScanDatabase)?;
    let ScanDatabase { settings, digest, generation, built_ms, stale, candidate, rejection, rejected_digest, .. } =
        find(context)?;
    let ScanDatabaseSettings { artifact, java, max_age_ms } = settings.unwrap_or_default();
    Ok(Database {
        artifact,
        java: non_empty(java),
        max_age_ms,
        digest: non_empty(digest),
        generation,
        built_ms,
        stale,
        candidate: non_empty(candidate),
        rejection: non_empty(rejection),
        rejected_digest: non_empty(rejected_digest),
        warnings: crate::supply_chain::scan::database::warnings(context.services(), context.view())?,
    })
}

#[boxed]
pub async fn put(context: &Context, PutDatabase { artifact, java, max_age_ms }: PutDatabase) -> Result<Change, Error> {
    let max_age_ms = max_age_ms.unwrap_or(MAX_AGE_DEFAULT_MS);
    let settings = Some(ScanDatabaseSettings { artifact, java: java.unwrap_or_default(), max_age_ms });
    context.run(&SetScanDatabaseRequest { settings, ..Default::default() }).await
}

#[boxed]
pub async fn accept(context: &Context, AcceptDatabase { digest }: AcceptDatabase) -> Result<Change, Error> {
    context.run(&SetScanDatabaseRequest { accept: digest, ..Default::default() }).await
}

#[boxed]
pub async fn delete(context: &Context, _: NoInput) -> Result<Change, Error> {
    let request = SetScanDatabaseRequest { remove: true, ..Default::default() };
    let mut write = context.begin(&request).await?;
    find(&write)?;
    write.run(&request).await
}
