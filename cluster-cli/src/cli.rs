//! Parses the command line. Doc comments on clap items are the `--help` text.
//!
//! `--endpoint` and `--json` are accepted anywhere. A command supports them by flattening [`Endpoints`] or [`Output`]
//! into its arguments. Any other command rejects them, so that they are never silently ignored.

use std::ffi::OsString;

use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Args as _, Command, CommandFactory as _, FromArgMatches as _, Parser};

use crate::client::{Endpoints, dry_run};
use crate::commands::{CliCommand, GROUPS};
use crate::keys::ConfigDirectory;
use crate::options::Output;
use crate::output::errln;
use crate::value_parsers::host_port;

const EXAMPLES: &str = "\
Examples:
  cluster-cli dev                                              run a local three-region cluster
  cluster-cli status --watch                                   monitor the cluster
  cluster-cli init --region paris                              create a cluster
  cluster-cli token create --join                              create a join token
  cluster-cli join 10.1.0.4:7000 --region tokyo --token TOKEN  add a region (run on the new machine)
  cluster-cli cordon paris --member paris-2                    take one member of a region out of service
  cluster-cli policy set team --durability all                 make pushes wait for all regions

Run `cluster-cli help COMMAND` for the options of a command.
You can send commands to any node. It does not have to be the leader.

Exit codes: 0 success, 1 failure, 2 usage error, 3 try again later, 4 refused to protect a guarantee";

/// Manage a Longshore cluster, a geo-replicated container registry.
#[derive(Debug, Parser)]
#[command(name = "cluster-cli", version = version::summary(), after_help = EXAMPLES, arg_required_else_help = true)]
pub(crate) struct Arguments {
    /// Allow unencrypted, unauthenticated connections to remote nodes (for clusters without mTLS)
    #[arg(long, global = true, env = "LONGSHORE_INSECURE", value_parser = clap::builder::FalseyValueParser::new())]
    #[arg(display_order = 102)]
    pub(crate) insecure: bool,
    #[command(subcommand)]
    pub(crate) command: CliCommand,
}

/// Parses the command line, or exits. `--endpoint` defaults to the cluster of the last `login`, `init` or `dev`.
pub(crate) fn parse_arguments() -> Arguments {
    let mut saved = ConfigDirectory::find().map(|home| home.current_endpoints()).unwrap_or_default();
    saved.retain(|endpoint| host_port(endpoint).is_ok());
    try_parse(definition(saved.join(",").leak()), std::env::args_os()).unwrap_or_else(|error| {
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

fn try_parse(mut command: Command, words: impl Iterator<Item = OsString>) -> Result<Arguments, clap::Error> {
    let matches = command.try_get_matches_from_mut(words)?;
    reject_unsupported(&mut command, &matches)?;
    dry_run::configure(&matches);
    Arguments::from_arg_matches(&matches)
}

/// Builds the complete command line. `saved_endpoints` replaces the default of `--endpoint` unless it is empty.
pub(crate) fn definition(saved_endpoints: &'static str) -> Command {
    let shared = Output::augment_args(Endpoints::augment_args(Command::new("")));
    // Only a command that uses an option reads its environment variable and its default.
    let globals: Vec<Arg> =
        shared.get_arguments().map(|arg| arg.clone().global(true).env(None).default_value(None)).collect();
    let root = Arguments::command().mut_subcommands(|command| apply_globals(command, &globals, saved_endpoints));
    let template = help_template(&root);
    dry_run::add_flags(root).args(globals).help_template(template)
}

/// Hides each global option from the commands that do not declare it, and sets the default of `--endpoint`.
fn apply_globals(mut command: Command, globals: &[Arg], saved_endpoints: &'static str) -> Command {
    if command.has_subcommands() {
        return command.mut_subcommands(|subcommand| apply_globals(subcommand, globals, saved_endpoints));
    }
    for global in globals {
        if command.get_arguments().all(|arg| arg.get_id() != global.get_id()) {
            command = command.arg(global.clone().hide(true));
        } else if global.get_id() == "endpoints" && !saved_endpoints.is_empty() {
            command = command.mut_arg("endpoints", |arg| arg.default_value(saved_endpoints));
        }
    }
    command
}

/// Fails if the user passed a global option that [`apply_globals`] hid from the selected command.
fn reject_unsupported(command: &mut Command, matches: &ArgMatches) -> Result<(), clap::Error> {
    if let Some((name, matches)) = matches.subcommand()
        && let Some(subcommand) = command.find_subcommand_mut(name)
    {
        return reject_unsupported(subcommand, matches);
    }
    let is_given = |arg: &Arg| matches.value_source(arg.get_id().as_str()) == Some(ValueSource::CommandLine);
    let unsupported = command.get_arguments().find(|arg| arg.is_global_set() && arg.is_hide_set() && is_given(arg));
    let reason = match unsupported.and_then(Arg::get_long) {
        None => return Ok(()),
        Some("json") => "has no JSON output; omit --json and check the exit code",
        Some(_) if command.get_arguments().any(|arg| arg.get_id() == "node") => {
            "acts on one node; use --node instead of --endpoint"
        }
        Some(_) => "does not use --endpoint; omit it",
    };
    let message = format!("`{}` {reason}", command.get_bin_name().unwrap_or_default());
    Err(command.error(ErrorKind::ArgumentConflict, message))
}

/// Lists the commands under one heading per task, which clap cannot do itself.
fn help_template(root: &Command) -> String {
    let (header, literal) = (root.get_styles().get_header(), root.get_styles().get_literal());
    let mut text = "{about}\n\n{usage-heading} {usage}\n".to_owned();
    for (title, names) in GROUPS {
        text += &format!("\n{header}{title}:{header:#}\n");
        for command in names.iter().filter_map(|name| root.find_subcommand(name)) {
            let about = command.get_about().unwrap_or_default();
            text += &format!("  {literal}{:<15}{literal:#}  {about}\n", command.get_name());
        }
    }
    text + &format!("\n{header}Options:{header:#}\n{{options}}{{after-help}}")
}

#[cfg(test)]
mod tests;
