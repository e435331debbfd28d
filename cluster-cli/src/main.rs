//! `cluster-cli`: administers Longshore clusters, runs a local development cluster, and benchmarks registries.
//!
//! It uses the wire types of `proto` and the shared types of `domain` and `health`, but no node internals.
//!
//! A module uses only the lines below it:
//!
//! ```text
//! cli                                parses the command line
//! commands                           one module per command group: arguments, admin API calls and output
//! options                            options that many commands share
//! client                             admin API client with failover
//! keys, output                       stored keys and clusters; terminal output
//! cluster, failure, value_parsers    shared types
//! ```

#![deny(clippy::print_stdout)]

mod cli;
mod client;
mod cluster;
mod commands;
mod failure;
mod keys;
mod options;
mod output;
mod value_parsers;

use std::process::ExitCode;

use crate::cli::parse_arguments;

// What most commands share. They import it from the crate root.
use crate::client::{Client, Endpoints, READ, STATUS, WRITE};
use crate::failure::{Exit, Failure};
use crate::keys::ConfigDirectory;
use crate::options::{CommonArgs, Output};
use crate::output::progress::Progress;

fn run() -> Result<(), Failure> {
    let runtime = tokio::runtime::Runtime::new().map_err(|error| {
        Failure::failed(format!("cannot start the async runtime: {error}"), "check the process limits with `ulimit -a`")
    })?;
    let arguments = runtime.block_on(parse_arguments())?;
    let result = runtime.block_on(commands::run(arguments.command, || cli::definition("")));
    // Do not wait for a task that may still be blocked on stdin.
    runtime.shutdown_background();
    client::unapplied::report(result)
}

fn main() -> ExitCode {
    platform::process::disable_core_dumps();
    cli::complete_if_asked();
    let Err(failure) = spinner::show_during(run) else { return ExitCode::SUCCESS };
    eprintln!("{failure}");
    ExitCode::from(failure.exit as u8)
}
