//! `scan`: vulnerability scanning, its results, and the worker that runs the scanner.

mod database;
mod exceptions;
pub(super) mod find;
mod report;
mod status;
pub(crate) mod worker;

use clap::Subcommand;

use crate::{CommonArgs, Failure};

#[derive(Debug, Subcommand)]
pub(crate) enum ScanCommand {
    /// Show an image's scan status and findings, or its SBOM
    Show(report::ScanShow),
    /// Find the images with an advisory or a package, and where they were used
    Find(find::ScanFind),
    /// Accept findings for a limited time
    #[command(subcommand)]
    Exception(exceptions::ExceptionCommand),
    /// Show the queue, the workers, the database's age, and why scans wait
    Status(CommonArgs),
    /// Scan images again
    Retry(status::ScanRetry),
    /// Manage the advisory database
    #[command(subcommand)]
    Database(database::DatabaseCommand),
    /// Run Trivy on the registry's scan jobs, until interrupted
    Worker(worker::ScanWorker),
}

pub(crate) async fn run(command: ScanCommand) -> Result<(), Failure> {
    match command {
        ScanCommand::Show(options) => report::run(options).await,
        ScanCommand::Find(options) => find::run(options).await,
        ScanCommand::Exception(command) => exceptions::run(command).await,
        ScanCommand::Status(common) => status::show(common).await,
        ScanCommand::Retry(options) => status::retry(options).await,
        ScanCommand::Database(command) => database::run(command).await,
        ScanCommand::Worker(options) => worker::run(options).await,
    }
}
