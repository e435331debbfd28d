//! `--dry-run` for any command that makes a change. The client asks the node for the plan instead of making the
//! change, prints it, and ends the command. So a command needs no code for it, and cannot write by mistake.

use std::sync::OnceLock;

use clap::{Arg, ArgAction, ArgMatches, Command};
use domain::text::escape;
use proto::admin::Change;
use serde_json::json;

use crate::failure::{Exit, Failure};
use crate::output::{errln, outln, print_json};

const ID: &str = "plan_only";

/// Set in a dry run.
static PRINTS_JSON: OnceLock<bool> = OnceLock::new();

/// The commands that get the flag, by their parent. The others that make a change have a dry run with more output.
const COMMANDS: &[(&str, &[&str])] = &[
    ("cluster-cli", &["grant", "revoke", "cordon", "uncordon", "pause", "resume"]),
    ("access", &["require-login", "open"]),
    ("user", &["create", "passwd", "groups", "disable", "enable", "remove"]),
    ("robot", &["create", "renew", "disable", "enable", "remove"]),
    ("issuer", &["approve", "revoke"]),
    ("group", &["add", "remove", "set"]),
    ("namespace", &["create", "remove"]),
    ("role", &["set", "remove"]),
    ("limit", &["set", "remove"]),
    ("gate", &["override", "revoke"]),
    ("webhook", &["create", "ping", "redeliver", "discard", "replay", "pause", "resume", "rotate-secret", "remove"]),
    ("repo", &["describe"]),
    ("site", &["remove"]),
    ("deployed", &["remove"]),
    ("scan", &["retry"]),
    ("database", &["set", "remove"]),
    ("exception", &["create", "remove"]),
    ("mirror", &["create", "pause", "sync", "remove"]),
    ("import", &["sync", "verify", "cutover", "pause"]),
    ("upstream", &["warm"]),
];

pub(crate) fn add_flags(parent: Command) -> Command {
    let names = COMMANDS.iter().find(|(name, _)| *name == parent.get_name()).map_or(&[][..], |(_, names)| names);
    let flag =
        Arg::new(ID).long("dry-run").action(ArgAction::SetTrue).help("Show what would change, and change nothing");
    parent.mut_subcommands(|it| if names.contains(&it.get_name()) { it.arg(&flag) } else { add_flags(it) })
}

pub(crate) fn configure(matches: &ArgMatches) {
    let is_set = |id| matches!(matches.try_get_one(id), Ok(Some(true)));
    match matches.subcommand() {
        Some((_, matches)) => configure(matches),
        None if is_set(ID) => _ = PRINTS_JSON.set(is_set("json")),
        None => {}
    }
}

pub(crate) fn is_requested() -> bool {
    PRINTS_JSON.get().is_some()
}

/// Prints the plan, and returns [`Exit::DryRun`].
pub(super) fn finish(
    Change { changed, summary, details, warnings, deletions, risks, .. }: &Change,
) -> Result<(), Failure> {
    if PRINTS_JSON.get() == Some(&true) {
        let warnings = Vec::from_iter(warnings.iter().map(|warning| &warning.text));
        print_json(&json!({
            "dry_run": true,
            "changed": changed,
            "summary": summary,
            "details": details,
            "warnings": warnings,
            "deletions": deletions,
            "risks": risks,
        }))?;
    } else {
        outln!("{}", escape(summary));
        details.iter().for_each(|line| outln!("  {}", escape(line)));
    }
    warnings.iter().for_each(|warning| errln!("warning: {}", escape(&warning.text)));
    Err(Failure::new(Exit::DryRun, "dry run: nothing was changed", ""))
}
