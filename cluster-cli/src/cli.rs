//! Parses the command line. Doc comments on clap items are the `--help` text.

use clap::{Command, CommandFactory as _, FromArgMatches as _, Parser};

use crate::commands::CliCommand;
use crate::keys::ConfigDirectory;
use crate::output::errln;
use crate::value_parsers::host_port;

const EXAMPLES: &str = "\
Examples:
  cluster-cli dev                                              run a local three-region cluster
  cluster-cli status --watch                                   monitor the cluster
  cluster-cli init --region paris                              create a cluster (run on its first machine)
  cluster-cli token create --join                              create a join token
  cluster-cli join 10.1.0.4:7000 --region tokyo --token TOKEN  add a region (run on the new machine)
  cluster-cli policy set team --durability all                 acknowledge pushes once all regions store them

You can send commands to any node. It does not have to be the leader.

Exit codes: 0 success, 1 failure, 2 usage error, 3 temporary failure (retry), 4 refused to protect a guarantee";

/// Manage a Longshore cluster, a geo-replicated container registry.
#[derive(Debug, Parser)]
#[command(name = "cluster-cli", version, after_help = EXAMPLES, arg_required_else_help = true)]
pub(crate) struct Arguments {
    /// Allow unencrypted, unauthenticated connections to remote nodes (for clusters without mTLS)
    #[arg(long, global = true, env = "LONGSHORE_INSECURE", value_parser = clap::builder::FalseyValueParser::new())]
    pub(crate) insecure: bool,
    #[command(subcommand)]
    pub(crate) command: CliCommand,
}

/// Parses the command line. `--endpoint` defaults to the cluster of the last `login`, `init` or `dev`.
pub(crate) fn parse_arguments() -> Arguments {
    fn with_default(command: Command, endpoints: &'static str) -> Command {
        command
            .mut_args(|arg| if arg.get_id() == "endpoints" { arg.default_value(endpoints) } else { arg })
            .mut_subcommands(|subcommand| with_default(subcommand, endpoints))
    }
    let mut saved_endpoints = ConfigDirectory::find().map(|home| home.current_endpoints()).unwrap_or_default();
    saved_endpoints.retain(|endpoint| host_port(endpoint).is_ok());
    let mut command = Arguments::command();
    if !saved_endpoints.is_empty() {
        command = with_default(command, saved_endpoints.join(",").leak());
    }
    command.try_get_matches().and_then(|matches| Arguments::from_arg_matches(&matches)).unwrap_or_else(|error| {
        // clap echoes an invalid argument verbatim, so escape any control characters.
        if error.use_stderr()
            && std::env::args_os().any(|arg| arg.to_string_lossy().contains(domain::text::is_unprintable))
        {
            errln!("{}", error.to_string().trim_end().replace('\n', "\n  "));
            std::process::exit(error.exit_code());
        }
        error.exit()
    })
}

#[cfg(test)]
mod tests;
