//! `scan exception`: accepts findings for a limited time.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use proto::admin::{
    ImportScanExceptionsRequest, ListScanExceptionsRequest, ListScanExceptionsResponse, NewScanException,
    ScanExceptionKey, SetScanExceptionsRequest,
};

use crate::commands::listing::{self, ListOptions};
use crate::options::read_text;
use crate::output::{Cell, Style, errln, table, units, warn};
use crate::value_parsers::duration_ms;
use crate::{Client, CommonArgs, Failure, WRITE};

const ADD_HELP: &str = "\
Examples:
  cluster-cli scan exception create CVE-2099-0001 team/api --ttl 30d --reason 'the parser is not reachable'
  cluster-cli scan exception create CVE-2099-0001 team --package libdemo --ttl 7d --reason 'fix is planned'

The finding stays visible, but gates ignore it until the exception expires.";

#[derive(Debug, Subcommand)]
pub(crate) enum ExceptionCommand {
    /// Create or replace an exception
    #[command(after_help = ADD_HELP)]
    Create {
        #[command(flatten)]
        key: Key,
        /// How long it applies, such as 30d
        #[arg(long, value_name = "DURATION", value_parser = duration_ms)]
        ttl: u64,
        /// Why the finding is acceptable. Everyone who may see an affected image can read it
        #[arg(long, value_name = "TEXT")]
        reason: String,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// List the exceptions
    List {
        /// Only those that can apply to a repository under this prefix
        #[arg(value_parser = listing::prefix)]
        prefix: Option<String>,
        /// Only those of this advisory
        #[arg(long, value_name = "ID")]
        advisory: Option<String>,
        #[command(flatten)]
        list: ListOptions,
    },
    /// Remove an exception
    Remove {
        #[command(flatten)]
        key: Key,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Create exceptions from the `not_affected` and `fixed` statements of an OpenVEX document
    Import(Import),
}

#[derive(Args, Clone, Debug)]
pub(crate) struct Key {
    /// Advisory id, such as CVE-2099-0001
    advisory: String,
    /// Repository prefix, REPOSITORY@* for one repository, REPOSITORY@DIGEST for one image, or / for all repositories
    #[arg(value_name = "PREFIX[@DIGEST]", value_parser = scope)]
    scope: String,
    /// The only package that it covers, by name or package URL. Default: all
    #[arg(long, value_name = "NAME")]
    package: Option<String>,
}

impl From<Key> for ScanExceptionKey {
    fn from(Key { advisory, scope, package }: Key) -> ScanExceptionKey {
        ScanExceptionKey { advisory, scope, package: package.unwrap_or_default() }
    }
}

#[derive(Args, Clone, Debug)]
pub(crate) struct Import {
    /// OpenVEX document
    file: PathBuf,
    /// Repository prefix, REPOSITORY@DIGEST or / for all repositories. No exception applies outside it
    #[arg(value_name = "PREFIX[@DIGEST]", value_parser = scope)]
    scope: String,
    /// How long the exceptions apply, such as 90d
    #[arg(long, value_name = "DURATION", value_parser = duration_ms)]
    ttl: u64,
    /// Show the exceptions without creating them
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    common: CommonArgs,
}

/// A node validates the scope.
fn scope(text: &str) -> Result<String, !> {
    Ok(if text == "/" { "" } else { text }.to_owned())
}

pub(super) async fn run(command: ExceptionCommand) -> Result<(), Failure> {
    match command {
        ExceptionCommand::Create { key, ttl, reason, common } => {
            let key = ScanExceptionKey::from(key);
            let done = format!("exception for {} applies for {}", describe(&key), units::duration_ms(ttl));
            let ScanExceptionKey { advisory, scope, package } = key;
            let set = vec![NewScanException { advisory, scope, package, reason, ttl_ms: ttl, expires_at_ms: 0 }];
            change(SetScanExceptionsRequest { set, remove: Vec::new() }, &done, common).await
        }
        ExceptionCommand::Remove { key, common } => {
            let key = ScanExceptionKey::from(key);
            let done = format!("exception for {} is removed", describe(&key));
            change(SetScanExceptionsRequest { set: Vec::new(), remove: vec![key] }, &done, common).await
        }
        ExceptionCommand::List { prefix, advisory, list } => {
            let request = |after, limit| ListScanExceptionsRequest {
                prefix: prefix.clone().unwrap_or_default(),
                advisory: advisory.clone().unwrap_or_default(),
                after,
                limit,
            };
            list.print(request, Client::list_scan_exceptions, render_list).await
        }
        ExceptionCommand::Import(options) => import(options).await,
    }
}

fn describe_scope(scope: &str) -> &str {
    if scope.is_empty() { "all repositories" } else { scope }
}

fn describe(ScanExceptionKey { advisory, scope, package }: &ScanExceptionKey) -> String {
    let package = if package.is_empty() { String::new() } else { format!(" ({package})") };
    format!("{advisory}{package} in {}", describe_scope(scope))
}

async fn change(request: SetScanExceptionsRequest, done: &str, common: CommonArgs) -> Result<(), Failure> {
    let response = common.endpoints.call(WRITE, &request, Client::set_scan_exceptions).await?;
    warn(&response.warnings);
    common.output.print(&response, |_| format!("{done}, as of revision {}\n", units::thousands(response.revision)))
}

async fn import(Import { file, scope, ttl, dry_run, common }: Import) -> Result<(), Failure> {
    let request = ImportScanExceptionsRequest { document: read_text(&file)?, scope, ttl_ms: ttl, dry_run };
    let response = common.endpoints.call(WRITE, &request, Client::import_scan_exceptions).await?;
    response.warnings.iter().for_each(|warning| errln!("warning: {}", domain::text::escape(warning)));
    common.output.print(&response, |colour| {
        let count = units::count(response.imported.len() as u64, "exception");
        let verb = if dry_run { "would import" } else { "imported" };
        let rows = response.imported.iter().map(|key| key_cells(&key.advisory, &key.scope, &key.package));
        let table = table::render_or("no statement applies", &["ADVISORY", "SCOPE", "PACKAGE"], rows, colour);
        format!("{table}{verb} {count} for {}\n", units::duration_ms(ttl))
    })?;
    if response.skipped > 0 {
        let message = format!("{} cannot be imported", units::count(response.skipped, "statement"));
        let hint = "remove them from the document, or accept their findings with `cluster-cli scan exception create`";
        return Err(Failure::failed(message, hint));
    }
    Ok(())
}

fn key_cells(advisory: &str, scope: &str, package: &str) -> Vec<Cell> {
    vec![advisory.into(), describe_scope(scope).into(), if package.is_empty() { "all" } else { package }.into()]
}

fn render_list(response: &ListScanExceptionsResponse, colour: bool) -> String {
    let rows = response.items.iter().map(|exception| {
        let time = listing::time(exception.expires_at_ms);
        let expires = if exception.expired { Cell::styled("expired", Style::Dim) } else { time.into() };
        let mut row = key_cells(&exception.advisory, &exception.scope, &exception.package);
        row.extend([expires, Cell::from(&exception.author), Cell::from(&exception.reason)]);
        row
    });
    let heading = ["ADVISORY", "SCOPE", "PACKAGE", "EXPIRES (UTC)", "AUTHOR", "REASON"];
    table::render_or("no exceptions found", &heading, rows, colour)
}
