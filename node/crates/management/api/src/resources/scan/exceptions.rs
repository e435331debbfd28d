//! Exceptions to findings. Operators change them. Other callers see those that can apply to their repositories.

use admin::operation::Operation;
use admin::scan::exceptions::{self, ADVISORY_BYTES_MAX, PACKAGE_BYTES_MAX, REASON_BYTES_MAX, TTL_MS_MAX};
use admin::types::{
    ImportScanExceptionsRequest, ListScanExceptionsRequest, ListScanExceptionsResponse, NewScanException,
    ScanExceptionKey, SetScanExceptionsRequest,
};
use boxed::boxed;
use domain::units::exact_duration;
use schemars::JsonSchema;
use serde::Deserialize;

use crate::change::{Change, Write};
use crate::cli_command::CliCommand;
use crate::context::Context;
use crate::error::Error;
use crate::route::Route;
use crate::syntax::describe_prefix;

/// The most exceptions of an import that its report lists.
const DETAILS_MAX: usize = 100;

pub(super) fn routes() -> Vec<Route> {
    let path = "/scan/exceptions";
    vec![
        Route::get(path, "listScanExceptions", "List exceptions to findings", list),
        Route::post(path, "addScanException", "Create or replace an exception", add)
            .needs(Operation::SetScanExceptions),
        Route::post("/scan/exceptions/remove", "removeScanException", "Remove an exception", remove)
            .needs(Operation::SetScanExceptions),
        Route::post("/scan/exceptions/import", "importScanExceptions", "Create exceptions from OpenVEX", import)
            .needs(Operation::ImportScanExceptions),
    ]
}

#[derive(Clone, Debug, Deserialize, JsonSchema)]
pub struct ExceptionName {
    /// Such as CVE-2099-0001.
    #[schemars(length(min = 1, max = ADVISORY_BYTES_MAX))]
    pub advisory: String,
    /// A repository prefix, or `REPOSITORY@DIGEST`. Empty covers all repositories.
    pub scope: String,
    /// Without it, the exception covers all packages.
    #[schemars(length(max = PACKAGE_BYTES_MAX))]
    pub package: Option<String>,
}

impl From<ExceptionName> for ScanExceptionKey {
    fn from(ExceptionName { advisory, scope, package }: ExceptionName) -> ScanExceptionKey {
        ScanExceptionKey { advisory, scope, package: package.unwrap_or_default() }
    }
}

#[derive(Clone, Debug, Deserialize, JsonSchema)]
pub struct AddException {
    #[serde(flatten)]
    pub name: ExceptionName,
    /// Everyone who may see an affected image can read it.
    #[schemars(length(min = 1, max = REASON_BYTES_MAX))]
    pub reason: String,
    #[schemars(range(min = 1, max = TTL_MS_MAX))]
    pub ttl_ms: u64,
}

#[derive(Clone, Debug, Deserialize, JsonSchema)]
pub struct ImportExceptions {
    /// The text of an OpenVEX document.
    pub document: String,
    /// A repository prefix, or `REPOSITORY@DIGEST`. No exception applies outside it. Empty covers all repositories.
    pub scope: String,
    #[schemars(range(min = 1, max = TTL_MS_MAX))]
    pub ttl_ms: u64,
}

#[boxed]
pub async fn list(context: &Context, request: ListScanExceptionsRequest) -> Result<ListScanExceptionsResponse, Error> {
    context.blocking(move |context| Ok(exceptions::page(context.view(), context.visibility(), &request)?)).await
}

fn describe(ScanExceptionKey { advisory, scope, package }: &ScanExceptionKey) -> String {
    let package = if package.is_empty() { String::new() } else { format!(" ({package})") };
    format!("{advisory}{package} in {}", describe_prefix(scope))
}

fn command(subcommand: &str, key: &ScanExceptionKey) -> CliCommand {
    let package = Some(&key.package).filter(|package| !package.is_empty());
    CliCommand::new(subcommand).arg(&key.advisory).arg(&key.scope).options("--package", package)
}

async fn store(
    write: &Write,
    request: SetScanExceptionsRequest,
    summary: String,
    command: CliCommand,
) -> Result<Change, Error> {
    let stored = exceptions::set(write.services(), write.origin(), request).await;
    let stored = stored.map_err(|error| write.refused(error))?;
    Ok(write.changed(stored.revision, summary, command)?.with_warnings(stored.warnings))
}

#[boxed]
pub async fn add(context: &Context, AddException { name, reason, ttl_ms }: AddException) -> Result<Change, Error> {
    context.authorize(Operation::SetScanExceptions)?;
    let write = context.begin(None).await?;
    let key = ScanExceptionKey::from(name);
    let ttl = exact_duration(ttl_ms);
    let summary = format!("Accept {} for {ttl}", describe(&key));
    let command = command("scan exception add", &key).option("--ttl", &ttl).option("--reason", &reason);
    let ScanExceptionKey { advisory, scope, package } = key;
    let set = vec![NewScanException { advisory, scope, package, reason, ttl_ms, expires_at_ms: 0 }];
    store(&write, SetScanExceptionsRequest { set, remove: Vec::new() }, summary, command).await
}

#[boxed]
pub async fn remove(context: &Context, name: ExceptionName) -> Result<Change, Error> {
    context.authorize(Operation::SetScanExceptions)?;
    let write = context.begin(None).await?;
    let key = ScanExceptionKey::from(name);
    let summary = format!("Remove the exception for {}", describe(&key));
    let command = command("scan exception remove", &key);
    store(&write, SetScanExceptionsRequest { set: Vec::new(), remove: vec![key] }, summary, command).await
}

#[boxed]
pub async fn import(context: &Context, input: ImportExceptions) -> Result<Change, Error> {
    context.authorize(Operation::ImportScanExceptions)?;
    let write = context.begin(None).await?;
    let ImportExceptions { document, scope, ttl_ms } = input;
    let ttl = exact_duration(ttl_ms);
    let command = CliCommand::new("scan exception import vex.json").arg(&scope).option("--ttl", &ttl);
    let request = ImportScanExceptionsRequest { document, scope, ttl_ms, dry_run: write.is_dry_run() };
    let stored = exceptions::import(write.services(), write.origin(), request).await;
    let stored = stored.map_err(|error| write.refused(error))?;
    let change = match stored.imported.len() {
        0 => write.unchanged("Leave the exceptions unchanged, because no statement applies", command),
        count => {
            let summary = format!("Import {} for {ttl}", health::units::count(count as u64, "exception"));
            write.changed(stored.revision, summary, command)?
        }
    };
    let details = stored.imported.iter().take(DETAILS_MAX).map(describe).collect();
    Ok(change.with_details(details).with_warnings(stored.warnings))
}
