//! Parses the command line. Doc comments on clap items are the `--help` text.
//!
//! `--endpoint` and `--json` are accepted anywhere. A command supports them by flattening [`Endpoints`] or [`Output`]
//! into its arguments. Any other command rejects them, so that they are never silently ignored.

mod completion;
mod references;

use std::ffi::OsString;

use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Args as _, Command, CommandFactory as _, FromArgMatches as _, Parser};
use clap_complete::CompleteEnv;
use itertools::Itertools as _;

use crate::client::connect::accept_insecure;
use crate::client::{Endpoints, consent, dry_run, omitted, registry, required_role};
use crate::commands::{CliCommand, GROUPS, manual, setup};
use crate::failure::Failure;
use crate::keys::ConfigDirectory;
use crate::options::Output;
use crate::output::{errln, shell_word};

/// The commands that `--help` leads with.
const EVERYDAY: [(&str, &str); 12] = [
    ("login URL", "Log in to a registry"),
    ("search TEXT", "Find repositories, tags and digests"),
    ("repo list", "List repositories"),
    ("tags list REPOSITORY", "List the tags of a repository"),
    ("image show IMAGE", "Show an image's platforms, signatures and regions"),
    ("scan show IMAGE", "Show an image's vulnerabilities"),
    ("wait --for complete=IMAGE", "Wait until an image is in every region"),
    ("gate check IMAGE", "Check whether an image may be promoted and pulled"),
    ("tags copy IMAGE TARGET", "Retag or promote an image"),
    ("image delete IMAGE", "Delete an image"),
    ("trash restore IMAGE", "Undo a deletion"),
    ("status", "Show the health of all regions"),
];

/// The ids of the options in which every value of a repeated key counts.
const REPEATABLE_KEYS: [&str; 3] = ["addresses", "map_group", "require_claim"];

const NOTES: &str = "\
IMAGE is REPOSITORY:TAG or REPOSITORY@DIGEST. You can paste it with HOST/ or oci://HOST/ in front.
A digest such as sha256:5d41402a can be shortened, and needs no repository, if that is unambiguous.
The prefix / means all repositories.
Run `cluster-cli help COMMAND` for details, or `cluster-cli dev` to try a local cluster.

Exit codes: 0 success, 1 failure, 2 usage error or missing --yes, 3 try again later, 4 refused to protect a guarantee";

/// Manage a Longshore cluster, a geo-replicated container registry.
#[derive(Debug, Parser)]
#[command(name = "cluster-cli", version = version::summary(), after_help = NOTES, arg_required_else_help = true)]
pub(crate) struct Arguments {
    /// Allow unencrypted, unauthenticated connections to remote nodes (for clusters without mTLS)
    #[arg(long, global = true, env = "LONGSHORE_INSECURE", value_parser = clap::builder::FalseyValueParser::new())]
    #[arg(display_order = 102)]
    pub(crate) insecure: bool,
    #[command(subcommand)]
    pub(crate) command: CliCommand,
}

/// Parses the command line, or exits. `--endpoint` defaults to the cluster of the last `login`, `init` or `dev`, and
/// otherwise to the node on this machine.
pub(crate) async fn parse_arguments() -> Result<Arguments, Failure> {
    let mut saved = saved_endpoints();
    let drill = if saved.is_empty() { None } else { setup::local_drill() };
    if saved.is_empty() {
        saved.extend(setup::installed_node());
    }
    let command = definition(saved.join(",").leak());
    let words = Vec::from_iter(std::env::args_os());
    let raw = references::with_raw_names(command.clone()).try_get_matches_from(&words).unwrap_or_else(exit);
    accept_insecure(raw.get_flag("insecure"));
    if let Some(drill) = drill.filter(|_| uses_default_endpoint(&raw)) {
        let message = "this machine has a restore drill, but the saved endpoints lead to the real cluster";
        let hint = format!("add --endpoint {} for the drill, or name a node of the real cluster", shell_word(&drill));
        return Err(Failure::usage(message, hint));
    }
    let words = references::rewrite(&command, &raw, &words).await?;
    Ok(try_parse(command, words.into_iter()).unwrap_or_else(exit))
}

fn saved_endpoints() -> Vec<String> {
    let mut saved = ConfigDirectory::find().map(|home| home.current_endpoints()).unwrap_or_default();
    saved.retain(|endpoint| registry::endpoint(endpoint).is_ok());
    saved
}

/// Prints the candidates and exits, if a completion script has started this process. It must have no other thread yet.
pub(crate) fn complete_if_asked() {
    let with_candidates = || {
        let mut saved = saved_endpoints();
        if saved.is_empty() {
            saved.extend(setup::installed_node());
        }
        completion::with_candidates(definition(""), &completion::Line::current(saved))
    };
    CompleteEnv::with_factory(with_candidates).var(manual::COMPLETE_VARIABLE).complete();
}

fn uses_default_endpoint(matches: &ArgMatches) -> bool {
    match matches.subcommand() {
        Some((_, inner)) => uses_default_endpoint(inner),
        None => matches.value_source("endpoints") == Some(ValueSource::DefaultValue),
    }
}

fn exit<T>(error: clap::Error) -> T {
    // clap echoes an invalid argument verbatim, so escape any control characters.
    if error.use_stderr() && std::env::args_os().any(|arg| arg.to_string_lossy().contains(domain::text::is_unprintable))
    {
        errln!("{}", error.to_string().trim_end().replace('\n', "\n  "));
        std::process::exit(error.exit_code());
    }
    error.exit()
}

fn try_parse(mut command: Command, words: impl Iterator<Item = OsString>) -> Result<Arguments, clap::Error> {
    let matches = command.try_get_matches_from_mut(words)?;
    reject_unsupported(&mut command, &matches)?;
    reject_repeated_keys(&mut command, &matches)?;
    dry_run::configure(&matches);
    omitted::configure(&command, &matches)?;
    consent::configure(&matches);
    required_role::configure(&matches);
    Arguments::from_arg_matches(&matches)
}

/// Builds the complete command line. `saved_endpoints` replaces the default of `--endpoint` unless it is empty.
pub(crate) fn definition(saved_endpoints: &'static str) -> Command {
    let shared = Output::augment_args(Endpoints::augment_args(Command::new("")));
    // Only a command that uses an option reads its environment variable and its default.
    let globals: Vec<Arg> =
        shared.get_arguments().map(|arg| arg.clone().global(true).env(None).default_value(None)).collect();
    let root = omitted::add_flags(Arguments::command())
        .mut_subcommands(|command| apply_globals(command, &globals, saved_endpoints));
    let template = help_template(&root);
    add_short_options(consent::add_flags(dry_run::add_flags(root))).args(globals).help_template(template)
}

/// `-y` and `-o` mean the same in every command.
fn add_short_options(command: Command) -> Command {
    command.mut_subcommands(add_short_options).mut_args(|arg| match arg.get_long() {
        Some("yes") => arg.short('y'),
        Some("output") => arg.short('o'),
        _ => arg,
    })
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

/// Fails if an option that takes `KEY=VALUE` has two values for one key, unless those are alternatives.
fn reject_repeated_keys(command: &mut Command, matches: &ArgMatches) -> Result<(), clap::Error> {
    if let Some((name, matches)) = matches.subcommand()
        && let Some(subcommand) = command.find_subcommand_mut(name)
    {
        return reject_repeated_keys(subcommand, matches);
    }
    let repeated_key = |arg: &Arg| {
        let form = arg.get_value_names()?.first()?;
        if !form.contains('=') || REPEATABLE_KEYS.contains(&arg.get_id().as_str()) {
            return None;
        }
        let values = matches.try_get_raw(arg.get_id().as_str()).ok()??;
        let key = values.filter_map(|value| Some(value.to_str()?.split_once('=')?.0)).duplicates().next()?;
        Some(format!("--{} sets `{key:.100}` twice; remove one", arg.get_long()?))
    };
    let problem = command.get_arguments().find_map(repeated_key);
    problem.map_or(Ok(()), |message| Err(command.error(ErrorKind::ArgumentConflict, message)))
}

/// Describes the everyday commands, and names all commands on one line per task.
fn help_template(root: &Command) -> String {
    let (header, literal) = (root.get_styles().get_header(), root.get_styles().get_literal());
    let mut text = format!("{{about}}\n\n{{usage-heading}} {{usage}}\n\n{header}Everyday commands:{header:#}\n");
    for (usage, about) in EVERYDAY {
        text += &format!("  {literal}{usage:<25}{literal:#}  {about}\n");
    }
    text += &format!("\n{header}All commands:{header:#}\n");
    for (title, names) in GROUPS {
        for (label, line) in std::iter::once(*title).chain(std::iter::repeat("")).zip(names.chunks(7)) {
            text += &format!("  {label:<21}  {literal}{}{literal:#}\n", line.join(" "));
        }
    }
    text + &format!("\n{header}Options:{header:#}\n{{options}}{{after-help}}")
}

#[cfg(test)]
mod tests;
