//! `cluster-cli`: administers Longshore clusters, runs a local development cluster, and benchmarks registries.
//!
//! It uses the wire types of `proto` and the shared types of `domain`, and does not depend on node internals.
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
use crate::client::connect::accept_insecure;
use crate::failure::{Exit, Failure};

fn main() -> ExitCode {
    let arguments = parse_arguments();
    let runtime = match tokio::runtime::Builder::new_multi_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            eprintln!(
                "{}",
                Failure::failed(
                    format!("cannot start the async runtime: {error}"),
                    "check the process limits with `ulimit -a`"
                )
            );
            return ExitCode::from(Exit::Failed.code());
        }
    };
    accept_insecure(arguments.insecure);
    let result = runtime.block_on(commands::run(arguments.command));
    // Do not wait for a task that may still be blocked on stdin.
    runtime.shutdown_background();
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            eprintln!("{failure}");
            failure.exit_code()
        }
    }
}
